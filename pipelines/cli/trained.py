"""The model that a command generates with: of a home, exported, or the one that comes with this package."""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import TYPE_CHECKING

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import MANIFEST
from nextscale.jobs.diffusion.settings import Refiner
from nextscale.jobs.serve.settings import Trained
from nextscale.pipelines.cli.workspace import Workspace, resume, was_begun

if TYPE_CHECKING:
    from nextscale.assets.locate import Place
    from nextscale.jobs.recipe import Recipe

BUILTIN = "builtin"
"""The exported model that comes with this package."""
TRAINING = "training/"
INDICES = "tokenizer/joint"
"""What the transformer was trained on."""
PICTURES = "tokenizer/decoder"
"""The same indices, with a better decoder."""


def find_trained(home: str | None, model: str | None, stage: str | None, step: str | None) -> Trained:
    """The exported model with this name, or else the last one that a home has trained.

    If the default home has none, it is the model that comes with this package.

    Raises:
        UserError: there is no such model.
    """
    chosen = {"--home": home, "--stage": stage, "--step": step}
    options = [option for option, value in chosen.items() if value is not None]
    if model is not None:
        if options:
            raise UserError("belongs to a home, not to an exported model", options[0], "Leave out --model")
        return _exported(model)
    if not options and not (was_begun(home) and _has_model(resume(home))):
        print("model: the one that comes with nextscale", file=sys.stderr)
        return _exported(BUILTIN)
    return _in_home(resume(home), stage, step)


def _has_model(workspace: Workspace) -> bool:
    """Whether a home has finished any training, with its present recipe or another."""
    folders = [storage.join(workspace.home, "checkpoints", name) for name in workspace.recipe.trainings]
    return any(file.uri.endswith(MANIFEST) for folder in folders for file in storage.list_files(folder))


def _exported(name: str) -> Trained:
    from nextscale.jobs.models.exported import find_exported, read_exported  # loads torch

    folder = find_exported(name)
    found = read_exported(folder)
    return Trained(
        name=name,
        transformer=f"{folder}/transformer",
        tokenizer=f"{folder}/decoder",
        level=found.level,
        levels=found.levels,
        text_tokenizer=found.text_tokenizer,
        sampling=found.sampling,
        words=found.words,
        refiner=Refiner(f"{folder}/diffusion", found.refinement) if found.refinement else None,
    )


def _in_home(workspace: Workspace, stage: str | None, step: str | None) -> Trained:
    recipe = workspace.recipe
    if step is None:
        training = last_training(workspace, stage)
        checkpoint = training.folder
    else:
        training, checkpoint = _checkpoint(workspace, _trainings(recipe, stage), step)
    stage = training.asset.key.removeprefix(TRAINING)
    trained = of_stage(recipe, stage, checkpoint, best_decoder(workspace, training))
    return replace(trained, refiner=best_refiner(workspace))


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
    )


def last_training(workspace: Workspace, stage: str | None) -> Place:
    """The finished training of a stage, or the last one.

    Raises:
        UserError: there is no such stage, or nothing is trained yet.
    """
    wanted = _trainings(workspace.recipe, stage)
    return workspace.last_trained("model", wanted, select=wanted[0] if stage else None)


def _trainings(recipe: Recipe, stage: str | None) -> list[str]:
    """The assets of a stage's training, or of all."""
    if stage is not None and stage not in recipe.trainings:
        raise UserError(f"no stage {stage!r}", "--stage", f"Stages: {', '.join(recipe.trainings)}")
    return [f"{TRAINING}{name}" for name in ([stage] if stage else recipe.trainings)]


def best_decoder(workspace: Workspace, training: Place) -> str:
    """The tokenizer that draws what a transformer was trained on: the larger decoder's, once it is there."""
    (joint,) = training.inputs[INDICES]
    decoders = [place for place in workspace.places() if place.asset.key == PICTURES and place.manifest]
    fitting = [place.folder for place in decoders if place.inputs[INDICES] == [joint]]
    return fitting[0] if fitting else joint


def best_refiner(workspace: Workspace) -> Refiner | None:
    """The diffusion decoder after the last of its trainings that is finished, if any is."""
    diffusion = workspace.recipe.diffusion
    if diffusion is None:
        return None
    finished = [one for one in workspace.places() if one.asset.key.startswith("diffusion/") and one.manifest]
    return Refiner(finished[-1].folder, diffusion.refinement) if finished else None


def _checkpoint(workspace: Workspace, wanted: list[str], step: str) -> tuple[Place, str]:
    """The last of the wanted trainings that has begun, and the model of its checkpoint of a step."""
    from nextscale.assets.build import spec_of
    from nextscale.jobs.reinforce.policy import start_policy
    from nextscale.jobs.reinforce.settings import NAME
    from nextscale.jobs.train.loop import task_of
    from nextscale.jobs.train.settings import steps_in
    from nextscale.jobs.train.start import export, start_stage

    if not (steps := steps_in(step)):
        raise UserError(f"no step {step!r}", "--step", "Write a number, or several: 400+500")
    trainings = [place for place in workspace.places() if place.asset.key in wanted]
    begun = [place for place in trainings if storage.is_there(storage.join(place.folder, "checkpoints"))]
    if not begun:
        raise UserError("no training has a checkpoint yet", workspace.home, "Wait for the first one")
    last, is_policy = begun[-1], begun[-1].asset.key == TRAINING + NAME
    start = (lambda spec: start_policy(task_of(spec))) if is_policy else start_stage
    return last, export(spec_of(last, workspace.project()), steps, start)
