"""Shortcuts to `resolve` that releases offered."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nextscale.jobs.diffusion.settings import Refiner
from nextscale.jobs.serve.settings import Trained
from nextscale.pipelines.workspace.resolve import choose_model, find_model

if TYPE_CHECKING:
    from nextscale.assets.home.locate import Place
    from nextscale.pipelines.workspace.home import Workspace

BUILTIN = "builtin"
"""The first model that came with this package."""
TRAINING = "training/"
INDICES = "tokenizer/joint"
"""What the transformer was trained on."""
PICTURES = "tokenizer/decoder"
"""The same indices, with a better decoder."""


def find_trained(home: str | None, model: str | None, stage: str | None, step: str | None) -> Trained:
    """What generating needs of `find_model`'s answer."""
    return find_model(model, home, stage, step).trained


def last_training(workspace: Workspace, stage: str | None) -> Place:
    """The finished training of a stage, or the last one; of an earlier recipe if the present one has none.

    Raises:
        UserError: there is no such stage, or nothing is trained yet.
    """
    return choose_model(workspace, None, stage).place


def best_decoder(workspace: Workspace, training: Place) -> str:
    """The tokenizer that draws what a transformer was trained on: the larger decoder's, once it is there."""
    return choose_model(workspace, training.folder, None, finished=False).decoder


def best_refiner(workspace: Workspace) -> Refiner | None:
    """The diffusion decoder after the last of its trainings that is finished, if any is."""
    diffusion = workspace.recipe.diffusion
    if diffusion is None:
        return None
    finished = [one for one in workspace.places() if one.asset.key.startswith("diffusion/") and one.manifest]
    return Refiner(finished[-1].folder, diffusion.refinement) if finished else None
