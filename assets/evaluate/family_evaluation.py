"""This module declares the asset that evaluates the last stage on every family's held-out documents."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from nextscale.assets.checks import Check, Published, Verdict, no_problems
from nextscale.assets.evaluate.metrics import _lineage
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.tokenize.tokens import TOKENIZER, tokens_read
from nextscale.assets.train.training import GPUS
from nextscale.infra.families import TEXT_ONLY
from nextscale.infra.job import Resources
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.evaluate.families.settings import FamilyEvaluation, FamilyEvaluationSettings
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.settings import HOW_IT_RUNS, MIN_RISE, MIN_RISE_NATS, Stage, TrainSettings

JOB = "nextscale.jobs.evaluate.families.run:run"


def assets(recipe: Recipe, stage: str, tokens: Sequence[JobAsset]) -> list[JobAsset]:
    """Return the asset `evaluation/<stage>/families` for the last stage, or else an empty list."""
    section = recipe.family_evaluation
    if section is None or stage != list(recipe.stages)[-1]:
        return []
    mixed = tokens_read(recipe, stage, tokens)
    datasets = [asset.inputs[0] for asset in tokens if asset.key in mixed]
    return [build_asset(recipe, section, stage, stage, datasets)]


def build_asset(
    recipe: Recipe, section: FamilyEvaluation, training: str, stage: str, datasets: list[str]
) -> JobAsset:
    """Build the asset that evaluates the model of `training` on the held-out documents of `stage`.

    The two names differ only for GRPO, which has no packs. `datasets` has the keys of the stage's curated
    datasets.
    """
    first = _lineage(recipe, stage)[-1]
    settings = FamilyEvaluationSettings(
        family_evaluation=section,
        sampling=recipe.evaluation.sampling,
        level=recipe.levels[recipe.stages[stage].level],
        first=TrainSettings(stage_name=first, stage=recipe.stages[first], model=recipe.model),
        training_seed=recipe.training_seed,
        datasets=datasets,
    )
    return JobAsset(
        key=f"evaluation/{training}/families",
        group="evaluation",
        job=JOB,
        area=f"evals/{training}/families",
        inputs=(f"training/{training}", f"packs/{stage}", TOKENIZER, "tokenizer/decoder", *datasets),
        settings=lambda _recipe, _: settings,
        description=f"The held-out loss and examples of each family after stage {training}.",
        checks=(_LEARNT,),
        thresholds={"first": {"stage": HOW_IT_RUNS}},
        resources=Resources(gpus=GPUS[recipe.device], without_workers=True),
    )


def _check_learnt(output: Published) -> Verdict:
    families = output.manifest.metadata["families"]
    if not families:
        return Verdict(False, "no document is held out. Raise the stages' packing.min_held_out")
    # A model is the best predictor of its own texts from the start, so their loss cannot fall.
    replayed = TEXT_ONLY if "text/replay" in output.inputs else ()
    learning = {name: one for name, one in families.items() if name not in replayed}
    fallen = [family for family, one in learning.items() if one["loss"] < one["loss_at_start"]]
    problems = list(_describe_rises(learning, output.settings.first.stage))
    if learning and not (fallen or problems):
        problems.append(
            "no family's held-out loss fell. Add data, or raise the stages' steps or learning_rate"
        )
    (packs,) = (folders[0] for key, folders in output.inputs.items() if key.startswith("packs/"))
    if missing := sorted(read_manifest(packs).metadata["mixture"].keys() - families.keys()):
        fix = "Mix it into the first stage too, with packing.min_held_out"
        problems.append(f"{', '.join(missing)} is not evaluated, because nothing of it is held out. {fix}")
    return no_problems(problems, f"the held-out loss fell for {', '.join(fallen)}")


def _describe_rises(families: Mapping[str, Mapping[str, float]], stage: Stage) -> Iterator[str]:
    """Yield a warning with a remedy for each family whose loss has risen by more than noise.

    The loss of a task that the base model already knows stays level, which is no fault of the run.
    """
    key = "readings.max" if stage.readings else "mixture"
    for family, one in families.items():
        start, end = one["loss_at_start"], one["loss"]
        if not end - start < max(MIN_RISE_NATS, MIN_RISE * start):  # This also holds for NaN.
            yield (
                f"the held-out loss of {family} rose from {start:.2f} to {end:.2f}. "
                f"Add {family} data, or lower its value in the stages' {key}"
            )


_LEARNT = Check(
    "learnt",
    "Some family's held-out loss is lower than at the start, and none is clearly higher.",
    _check_learnt,
    blocks=False,
)
