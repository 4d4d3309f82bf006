"""The model that a command generates with: of a home, exported, or the one that comes with this package."""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import TYPE_CHECKING

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import MANIFEST
from nextscale.infra.settings import resolve_home
from nextscale.jobs.diffusion.settings import Refiner
from nextscale.jobs.fingerprints._shipped import DEFAULT_MODEL, export_part, find_shipped, shipped_models
from nextscale.jobs.serve.settings import Trained
from nextscale.pipelines.workspace._choose_model import choose_model, home_of, is_in_home, model_id

if TYPE_CHECKING:
    from nextscale.assets.home.locate import Place
    from nextscale.jobs.recipe import Recipe
    from nextscale.pipelines.workspace.home import Workspace

BUILTIN = "builtin"
"""The first model that came with this package."""
TRAINING = "training/"
INDICES = "tokenizer/joint"
"""What the transformer was trained on."""
PICTURES = "tokenizer/decoder"
"""The same indices, with a better decoder."""


def find_trained(home: str | None, model: str | None, stage: str | None, step: str | None) -> Trained:
    """The stored or exported model with this name, or else the last one that a home has trained.

    If the default home has none, it is the default among the shipped models.

    Raises:
        UserError: there is no such model.
    """
    chosen = {"--home": home, "--stage": stage, "--step": step}
    options = [option for option, value in chosen.items() if value is not None]
    home = home or home_of(model or "")
    if model is not None and not is_in_home(resolve_home(home), model):
        # A home is only where names are looked up, so it is a mistake only with a name that it should know.
        if options := [one for one in options if one != "--home" or model_id(model)]:
            raise UserError(
                "applies only to a home, not to an exported model",
                options[0],
                "Leave out --model, or give one that `nextscale models` lists",
            )
        return _exported(model)
    if model is None and not options and not _has_model(resolve_home(home)):
        print(f"model: {DEFAULT_MODEL}, the default shipped model", file=sys.stderr)
        return replace(_exported(str(shipped_models()[DEFAULT_MODEL])), name=DEFAULT_MODEL)
    from nextscale.jobs.fingerprints._pins import pinned
    from nextscale.pipelines.workspace.home import resume  # loads every section of a recipe

    stored = choose_model(resume(home), model, stage, step=step)
    trained = of_stage(
        pinned(stored.workspace.home, stored.recipe), stored.stage, stored.weights, stored.decoder
    )
    return replace(trained, refiner=stored.refiner)


def other_shipped(trained: Trained) -> tuple[Trained, ...]:
    """If a model is the shipped default, the other shipped models that their names still mean."""
    if trained.transformer != f"{shipped_models()[DEFAULT_MODEL]}/transformer":
        return ()
    return tuple(_exported(name) for name in shipped_models() if name != DEFAULT_MODEL and find_shipped(name))


def _has_model(home: str) -> bool:
    """Whether a home has finished any training, with its present recipe or another."""
    files = storage.list_files(storage.join(home, "checkpoints"))
    if not any(model_id(file.uri.removesuffix(f"/{MANIFEST}")) for file in files):
        return False
    from nextscale.pipelines.workspace.home import was_begun

    return was_begun(home)


def _exported(name: str) -> Trained:
    from nextscale.jobs.models.exported import find_exported, read_exported  # loads torch

    folder = find_exported(name)
    found = read_exported(folder)
    return Trained(
        name=name,
        transformer=f"{folder}/transformer",
        tokenizer=str(export_part(folder, "decoder")),
        level=found.level,
        levels=found.levels,
        text_tokenizer=found.text_tokenizer,
        sampling=found.sampling,
        words=found.words,
        families=found.families,
        refiner=Refiner(f"{folder}/diffusion", found.refinement) if found.refinement else None,
    )


def of_stage(recipe: Recipe, stage: str, transformer: str, tokenizer: str) -> Trained:
    """The models in two folders, to sample from as the recipe says for a stage."""
    return Trained(
        name=stage,
        transformer=transformer,
        tokenizer=tokenizer,
        level=recipe.training(stage).level,
        levels=recipe.levels,
        text_tokenizer=recipe.model.text_tokenizer,
        sampling=recipe.evaluation.sampling,
        families=recipe.families_up_to(stage),
    )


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
