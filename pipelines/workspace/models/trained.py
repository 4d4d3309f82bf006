"""Shortcuts for finding trained models, which earlier releases published. New code uses `resolve.py`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nextscale.jobs.generate.serve.settings import Trained
from nextscale.jobs.tokenize.diffusion.settings import Refiner
from nextscale.pipelines.workspace.models.resolve import choose_model, find_model

if TYPE_CHECKING:
    from nextscale.assets.home.locate import Place
    from nextscale.pipelines.workspace.home import Workspace

BUILTIN = "builtin"
"""The name of the first model that was shipped with this package."""
TRAINING = "training/"
INDICES = "tokenizer/joint"
"""The key of the tokenizer asset whose code indices the transformer is trained on."""
PICTURES = "tokenizer/decoder"
"""The key of the tokenizer asset with the better image decoder, for the codes that the transformer uses."""


def find_trained(home: str | None, model: str | None, stage: str | None, step: str | None) -> Trained:
    """Find a model with `find_model`, and return the folders and settings needed to generate with it."""
    return find_model(model, home, stage, step).trained


def last_training(workspace: Workspace, stage: str | None) -> Place:
    """Return the location of the finished training of a stage, or of the last trained stage.

    If the current recipe has no such training, a training of an earlier recipe is returned.

    Raises:
        UserError: there is no such stage, or nothing is trained yet.
    """
    return choose_model(workspace, None, stage).place


def best_decoder(workspace: Workspace, training: Place) -> str:
    """Return the folder of the tokenizer that best decodes a trained transformer's codes into images.

    This is the tokenizer with the larger decoder, once that is trained.
    """
    return choose_model(workspace, training.folder, None, finished=False).decoder


def best_refiner(workspace: Workspace) -> Refiner | None:
    """Return the recipe's diffusion decoder from its last finished training phase, or None."""
    diffusion = workspace.recipe.diffusion
    if diffusion is None:
        return None
    finished = [one for one in workspace.places() if one.asset.key.startswith("diffusion/") and one.manifest]
    return Refiner(finished[-1].folder, diffusion.refinement) if finished else None
