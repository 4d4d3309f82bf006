"""This module declares the asset that scores every task of the synthetic scenes before and after training."""

from __future__ import annotations

from nextscale.assets.checks import Check, Published, Verdict, no_problems
from nextscale.assets.evaluate.metrics import _lineage
from nextscale.assets.job_asset import JobAsset, WrongResult
from nextscale.assets.tokenize.tokens import TOKENIZER
from nextscale.assets.train.training import GPUS
from nextscale.infra.job import Resources
from nextscale.jobs.evaluate.tasks.settings import TASKS, TaskEvaluationSettings
from nextscale.jobs.ingest.sources.settings import ScenesSource
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.settings import HOW_IT_RUNS, TrainSettings

_STANDARD_ERRORS = 2.0
"""The number of standard errors by which a task's accuracy must fall for the check to warn."""


def assets(recipe: Recipe, training: str | None = None) -> list[JobAsset]:
    """Return the asset `evaluation/<training>/tasks`, or an empty list if the recipe scores no tasks.

    By default, `training` is the recipe's last training.
    """
    if recipe.task_evaluation is None or not recipe.stages:
        return []
    last = training or recipe.trainings[-1]
    first = _lineage(recipe, last if last in recipe.stages else list(recipe.stages)[-1])[-1]
    settings = TaskEvaluationSettings(
        task_evaluation=recipe.task_evaluation,
        sampling=recipe.evaluation.sampling,
        level=recipe.levels[recipe.training(last).level],
        first=TrainSettings(stage_name=first, stage=recipe.stages[first], model=recipe.model),
        training_seed=recipe.training_seed,
        one_shape=isinstance(recipe.sources.t2i, ScenesSource) and recipe.sources.t2i.one_shape,
    )
    return [
        JobAsset(
            key=f"evaluation/{last}/{TASKS}",
            group="evaluation",
            job="nextscale.jobs.evaluate.tasks.run:run",
            area=f"evals/{last}/{TASKS}",
            inputs=(f"training/{last}", f"packs/{first}", TOKENIZER, "tokenizer/decoder"),
            settings=lambda _recipe, _: settings,
            description=f"The accuracy on every task of the scenes, at the start and after stage {last}.",
            checks=(_NOT_FORGOTTEN,),
            thresholds={"first": {"stage": HOW_IT_RUNS}},
            resources=Resources(gpus=GPUS[recipe.device], without_workers=True),
            version="2",
            corrections={
                "2": WrongResult("wrong edits and texts with false claims no longer count as right")
            },
        )
    ]


def _check_not_forgotten(output: Published) -> Verdict:
    problems = [
        f"{one['task']} fell from {one['before']:.2f} to {one['after']:.2f}. "
        f"Give {one['family']} more weight in the stages' mixture, or lower the learning rate"
        for one in output.manifest.metadata[TASKS]
        if _has_clearly_fallen(one["before"], one["after"], one["examples"])
    ]
    return no_problems(problems, "no task got clearly worse")


def _has_clearly_fallen(before: float, after: float, examples: int) -> bool:
    variance = (before * (1 - before) + after * (1 - after)) / examples
    return bool(before - after > _STANDARD_ERRORS * variance**0.5)


_NOT_FORGOTTEN = Check(
    "not_forgotten",
    "No task's accuracy is clearly lower than at the start.",
    _check_not_forgotten,
    blocks=False,
)
