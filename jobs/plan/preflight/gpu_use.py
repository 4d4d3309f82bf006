"""Warn before a run if its settings leave GPUs idle, or give workers nothing but fillers."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass

from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.batch_split import count_actor_gpus, split_batch
from nextscale.jobs.reinforce.settings import TRAINING as RL_TRAINING

_TOKENIZER_TRAININGS = ("tokenizer/pixel", "tokenizer/joint", "tokenizer/decoder")


@dataclass(frozen=True)
class _Training:
    """The settings of a training that decide how many GPUs have work."""

    section: str
    """The dotted key of the training's section in the recipe."""
    workers: int
    min_workers: int | None = None
    actor_gpus: int = 0
    batch_key: str = ""
    """The key of a batch size that may be below the number of workers, or "" if the training has none."""
    batch: int = 0
    items: str = "packs"


def describe_gpu_use(recipe: Recipe, pending: Collection[str], gpus: int) -> list[str]:
    """Return a warning for each training or extraction that wastes GPUs or workers, with a remedy.

    Args:
        pending: the keys of the assets that the run will build.
        gpus: the number of GPUs that the machines have, or can add by autoscaling.
    """
    trainings, warnings = list(_list_trainings(recipe, pending)), []
    if trainings and gpus and recipe.device == "cpu":
        warnings.append("no training uses a GPU, because device is cpu. To use the GPUs: --set device=auto")
    for training in trainings:
        warnings += _describe_training(recipe, training, 0 if recipe.device == "cpu" else gpus)
    if gpus and any(
        key.startswith("tokens/") and key not in ("tokens/text", "tokens/replay_text") for key in pending
    ):
        warnings += _describe_extraction(recipe, gpus)
    return warnings


def _list_trainings(recipe: Recipe, pending: Collection[str]) -> Iterator[_Training]:
    if not recipe.tokenizer.is_frozen and any(key in pending for key in _TOKENIZER_TRAININGS):
        yield _Training("tokenizer", recipe.tokenizer.workers)
    for name, stage in recipe.stages.items():
        if f"training/{name}" in pending:
            yield _Training(
                f"stages.{name}", stage.workers, stage.min_workers, 0, "packs_per_step", stage.packs_per_step
            )
    if (rl := recipe.reinforcement) and RL_TRAINING in pending:
        actors = count_actor_gpus(rl, recipe.vlm)
        yield _Training(
            "reinforcement", rl.workers, None, actors, "prompts_per_step", rl.prompts_per_step, "batches"
        )
    for name, own in recipe.diffusion.stages.items() if recipe.diffusion else ():
        if f"diffusion/{name}" in pending:
            yield _Training(f"diffusion.{name}", own.workers)


def _describe_training(recipe: Recipe, training: _Training, gpus: int) -> Iterator[str]:
    section, workers, free = training.section, training.workers, gpus - training.actor_gpus
    if free > 0:
        from nextscale.jobs.common.training.launching.workers import (
            place_workers,  # Only a run on GPUs pays for importing torch.
        )

        each = 1.0 if recipe.device == "cuda" else None
        team = place_workers(workers, training.min_workers or workers, each, free)
        workers = min(team.most, free)
        if team.least > free:
            fix = f"Add GPUs, or --set {section}.workers={free}"
            yield f"{section} cannot start before there are {team.least + training.actor_gpus} GPUs. {fix}"
        elif workers < free:
            used = workers + training.actor_gpus
            yield f"{section} uses {used} of {gpus} GPUs. {_advise_split(recipe, training, gpus)}"
    if 0 < training.batch < workers:
        key = f"{section}.{training.batch_key}"
        yield (
            f"{section} gives {workers - training.batch} of its {workers} workers only filler "
            f"{training.items}, because {key} is {training.batch}. To give all of them work: "
            f"--set {key}={workers}, which trains a new model"
        )


def _advise_split(recipe: Recipe, training: _Training, gpus: int) -> str:
    if (split := split_batch(recipe, training.section, gpus)) is None:
        return f"To use more, raise {training.section}.workers"
    keeps_batch = split.growth == 1 and training.batch in (0, split.values[split.batch_key])
    values = {key: one for key, one in split.values.items() if key.endswith(".workers") or not keeps_batch}
    options = " ".join(f"--set {key}={value}" for key, value in values.items())
    return f"To use all: {options}{'' if keeps_batch else ', which trains a new model'}"


def _describe_extraction(recipe: Recipe, gpus: int) -> Iterator[str]:
    tokens = recipe.tokens
    key = "tokens.workers" if tokens.workers else "inference.workers"
    workers = tokens.workers or recipe.inference.workers
    if tokens.device == "cpu":
        fix = "To use the GPUs: --set tokens.device=cuda, which extracts and trains everything again"
        yield f"token extraction uses no GPU, because tokens.device is cpu. {fix}"
    elif workers and (used := workers * tokens.gpus_per_worker) <= gpus - 1:
        yield f"token extraction uses {used:g} of {gpus} GPUs. To use all: --set {key}=null"
