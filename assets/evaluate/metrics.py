"""This module declares the asset that computes the Fréchet distance, CLIP score and memorisation of a model.

These metrics use pretrained encoders, so they work for any dataset.
"""

from __future__ import annotations

from nextscale.assets.checks import Check, Published, Verdict, no_problems
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.train import training
from nextscale.infra.job import Resources
from nextscale.jobs.evaluate.settings import INCEPTION, MetricsSettings
from nextscale.jobs.recipe import Recipe


def assets(recipe: Recipe, stage: str) -> list[JobAsset]:
    """Return the asset that computes a training stage's image metrics, or an empty list if it has none."""
    if stage not in _measured_stages(recipe):
        return []
    evaluation = recipe.evaluation
    has_own = (
        isinstance(evaluation.prompts, list) and evaluation.prompts
    ) or evaluation.prompts == "captions"
    own = [f"evaluation/{stage}/fixed_prompts"] if has_own and stage in evaluation.stages else []
    packs = [f"packs/{name}" for name in _t2i_stages(recipe, stage)]
    return [
        JobAsset(
            key=f"evaluation/{stage}/metrics",
            group="evaluation",
            job="nextscale.jobs.evaluate.metrics_job:run",
            area=f"evals/{stage}/metrics",
            inputs=(f"training/{stage}", "tokenizer/decoder", "t2i/captioned", *packs, *own),
            settings=lambda recipe, _: _settings(recipe, stage),
            description=f"Fréchet distance, CLIP score and memorisation after stage {stage}.",
            reads_sides=True,
            checks=(_EVERY_SCORE,),
            thresholds={"metrics": {"stages"}},
            resources=Resources(gpus=training.GPUS[recipe.device], without_workers=True),
        )
    ]


def _measured_stages(recipe: Recipe) -> list[str]:
    if recipe.metrics is None:
        return []
    if recipe.metrics.stages is not None:
        return recipe.metrics.stages
    evaluated = [name for name in recipe.trainings if name in recipe.evaluation.stages]
    return [name for name in (evaluated or recipe.trainings)[-1:] if _t2i_stages(recipe, name)]


def _lineage(recipe: Recipe, stage: str) -> list[str]:
    """Return the names of a training stage and of the stages that it continues from, the latest first.

    For reinforcement learning, the list starts at the recipe's last stage.
    """
    if stage not in recipe.stages and recipe.reinforcement and recipe.reinforcement.start_from:
        return []  # The training data of a model from elsewhere is unknown.
    stage = stage if stage in recipe.stages else list(recipe.stages)[-1]
    before = training.find_previous_stage(recipe, stage)
    return [stage, *(_lineage(recipe, before[0]) if before else ())]


def _t2i_stages(recipe: Recipe, stage: str) -> list[str]:
    """Return the stages in a training's lineage that train on text-to-image data."""
    return [name for name in _lineage(recipe, stage) if recipe.stages[name].levels_of("t2i")]


def held_out_fraction(recipe: Recipe, stage: str) -> float:
    """Return the fraction of the images that a training and all the stages before it have held out."""
    return min((recipe.stages[name].packing.held_out for name in _lineage(recipe, stage)), default=0.0)


def _settings(recipe: Recipe, stage: str) -> MetricsSettings:
    assert recipe.metrics is not None
    tokenizer = recipe.tokenizer_evaluation
    return MetricsSettings(
        metrics=recipe.metrics,
        sampling=recipe.evaluation.sampling,
        level=recipe.levels[recipe.training(stage).level],
        model=recipe.model,
        trained_on=_t2i_stages(recipe, stage),
        held_out=held_out_fraction(recipe, stage),
        inception=(tokenizer.inception or INCEPTION) if tokenizer.rfid else None,
    )


def _every_score(output: Published) -> Verdict:
    missing = output.manifest.metadata["missing"]
    return no_problems([" ".join(missing)] if missing else [], "no score is missing")


_EVERY_SCORE = Check("every_score", "Every metric could be computed.", _every_score, blocks=False)
