"""This module declares the two trainings and the evaluation of the optional diffusion decoder (paper 3.3)."""

from __future__ import annotations

from functools import partial

from nextscale.assets.job_asset import JobAsset
from nextscale.assets.train.training import FINITE, GPUS, RESUMABLE
from nextscale.infra.job import Resources
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.tokenize.diffusion.settings import (
    Diffusion,
    DiffusionEvaluationSettings,
    DiffusionSettings,
    StageName,
)
from nextscale.jobs.train.settings import HOW_IT_RUNS

_DESCRIPTIONS: dict[StageName, str] = {
    "base": "A diffusion decoder that generates images from their tokens and captions.",
    "upsampling": "The diffusion decoder, trained further to decode at twice the width and height.",
}


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the assets that train the diffusion decoder and compare it with the tokenizer's decoder.

    The list is empty if the recipe has no `diffusion` section.
    """
    if (diffusion := recipe.diffusion) is None:
        return []
    trainings: list[JobAsset] = []
    for stage in diffusion.stages:
        training = JobAsset(
            key=f"diffusion/{stage}",
            group="diffusion",
            job="nextscale.jobs.tokenize.diffusion.train:run",
            area=f"checkpoints/diffusion/{stage}",
            inputs=("t2i/captioned", "tokenizer/joint", *(before.key for before in trainings)),
            drops=recipe.tokenizer.drops,
            settings=partial(_settings, diffusion, stage),
            description=_DESCRIPTIONS[stage],
            checks=(FINITE, RESUMABLE),
            thresholds={"stage": HOW_IT_RUNS | {"pictures_at_once"}},
            resources=Resources(gpus=GPUS[recipe.device]),
            freezes=True,
        )
        trainings.append(training)
    evaluation = JobAsset(
        key="evaluation/diffusion",
        group="diffusion",
        job="nextscale.jobs.tokenize.diffusion.assess:run",
        area="evals/diffusion",
        inputs=("t2i/captioned", "tokenizer/decoder", *(asset.key for asset in trainings)),
        drops=recipe.tokenizer.drops,
        settings=lambda recipe, _: DiffusionEvaluationSettings(
            refinement=diffusion.refinement,
            level=recipe.levels[diffusion.level],
            evaluation=recipe.tokenizer_evaluation,
            vgg16=recipe.tokenizer.vgg16,
            forgotten=sorted(recipe.forgotten),
        ),
        description="Reconstructions of held-out images: the tokenizer's decoder vs. the diffusion decoder.",
        resources=Resources(gpus=GPUS[recipe.device], without_workers=True),
    )
    return [*trainings, evaluation]


def _settings(diffusion: Diffusion, stage: StageName, recipe: Recipe, _: str | None) -> DiffusionSettings:
    return DiffusionSettings(
        stage_name=stage,
        stage=diffusion.stages[stage],
        backbone=diffusion.backbone,
        level=recipe.levels[diffusion.level],
        data=diffusion.trained_on,
        synthetic=diffusion.synthetic,
        forgotten=sorted(recipe.forgotten),
    )
