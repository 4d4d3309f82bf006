"""This module declares the asset that trains the transformer in each stage of the recipe, and its checks.

By default, each stage starts from the weights of the previous stage.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.assets.checks import Check, Published, Verdict, no_problems
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.files import storage
from nextscale.infra.job import Resources
from nextscale.jobs.common.training.checkpoints.settings import BEST
from nextscale.jobs.recipe import Device, Recipe
from nextscale.jobs.train.held_out.prose_record import MAX_RISE, PROSE, ProseLoss
from nextscale.jobs.train.settings import HOW_IT_RUNS, IN_PACKS, TrainSettings
from nextscale.model.exports.shipped_models import find_shipped

METRICS = "data/metrics.parquet"
COARSE_SCALES = 3
"""The number of coarsest scales whose loss is checked. They show whether the model learns image layout."""

TOLERANCE = 0.02
"""The fraction by which the loss of the coarsest image scales may rise in a stage and pass the check.

A small rise is allowed because a stage may start from a trained model.
"""

STANDARD_ERRORS = 3.0
"""The number of standard errors by which a mean loss may rise, or a mean reward fall, in a check.

The means of two parts of a training differ by chance, because their steps see different images.
"""

_FEW_STEPS = 5
"""The window size, in steps, below which the check for a rising loss allows for extra noise.

The check compares the first and the last quarter of a stage. The variance of so few steps underestimates the
noise.
"""

FIRST_STEPS = 20
"""The number of initial steps whose loss is taken as the loss of the previous stage's weights.

The learning rate is still low in these steps, so the weights have hardly changed.
"""

GPUS: dict[Device, float | None] = {"auto": None, "cpu": 0.0, "cuda": 1.0}
"""The number of GPUs per worker for each `device` setting. None uses a GPU if one is available."""

_WIDTH_CORRECTION = (
    "in a wide model that is new to images, the embedding of the number of scales no longer drowns the codes"
)


def assets(recipe: Recipe, stage: str) -> list[JobAsset]:
    """Return the asset that trains the transformer for a stage of the recipe, as a list of one."""
    # A resumed checkpoint has the previous stage behind it, so changed data must not train that stage again.
    before = [] if recipe.stages[stage].resume_from else find_previous_stage(recipe, stage)
    is_new = not (before or recipe.stages[stage].start_from or find_shipped(recipe.model.pretrained or ""))
    corrections = {"4": _WIDTH_CORRECTION} if is_new else {}
    if recipe.stages[stage].dialogue and recipe.get_distillation(stage):
        corrections["5"] = "the rows of the chat markers are distilled, like the rest of the model"
    return [
        JobAsset(
            key=f"training/{stage}",
            group="training",
            job="nextscale.jobs.train.run:run",
            area=f"checkpoints/{stage}",
            inputs=(f"packs/{stage}", "tokenizer/joint", *(f"training/{name}" for name in before)),
            settings=lambda recipe, _: TrainSettings(
                stage_name=stage,
                stage=recipe.stages[stage],
                model=recipe.model,
                distillation=recipe.get_distillation(stage),
                needed=_steps_started_from(recipe, stage),
            ),
            description=f"The transformer after stage {stage}.",
            checks=(
                FINITE,
                COARSE_LOSS,
                *_resolution_growth_checks(recipe, stage, before),
                RESUMABLE,
                *list_language_checks(recipe),
            ),
            thresholds={"stage": HOW_IT_RUNS | IN_PACKS, "needed": True},
            at_launch=("stage", HOW_IT_RUNS - {"cpu_precision", "gpu_precision"}),
            resources=Resources(gpus=GPUS[recipe.device]),
            version=max(corrections, default="3"),
            corrections=corrections,
        )
    ]


def find_previous_stage(recipe: Recipe, stage: str) -> list[str]:
    """Return the name of the stage whose weights a stage starts from, as a list of at most one."""
    names = list(recipe.stages)
    earlier, start = names[: names.index(stage)], recipe.stages[stage].start_from
    found = recipe.stages[stage].starts_from(earlier)
    return [found[0]] if found else [] if start else earlier[-1:]


def _resolution_growth_checks(recipe: Recipe, stage: str, before: Sequence[str]) -> tuple[Check, ...]:
    """Return the check that the coarse scales' loss does not rise, if a stage raises the resolution.

    For any other stage, the tuple is empty.
    """
    pixels = [recipe.levels[recipe.stages[name].level].pixels for name in (*before, stage)]
    return (COARSE_LOSS_KEPT,) if pixels[0] < pixels[-1] else ()


def list_language_checks(recipe: Recipe) -> tuple[Check, ...]:
    """Return the check that a training keeps the model's language, if it may start from a language model."""
    model = recipe.model.pretrained
    return (LANGUAGE_KEPT,) if model and not find_shipped(model) else ()


def _check_language_kept(output: Published) -> Verdict:
    if PROSE not in output.manifest.metadata:
        return Verdict(True, "the loss on prose was not measured")
    loss = ProseLoss.model_validate(output.manifest.metadata[PROSE])
    name = output.manifest.asset.removeprefix("training/")
    section = f"stages.{name}" if isinstance(output.settings, TrainSettings) else "reinforcement"
    why = loss.describe_rise(section) if loss.has_risen else loss.describe()
    return Verdict(not loss.has_risen, why, {name: f"{value:.4f}" for name, value in loss})


def _steps_started_from(recipe: Recipe, stage: str) -> tuple[int, ...]:
    """Return the steps of a stage whose checkpoints other stages start from."""
    starts = (other.starts_from([stage]) for other in recipe.stages.values())
    return tuple(sorted({step for start in starts if start for step in start[1]} - {BEST}))


def _finite(output: Published) -> Verdict:
    table = output.table(METRICS)
    steps = output.settings.stage.steps or output.manifest.metadata["steps"]
    problems = []
    if table["step"].to_pylist() != list(range(1, steps + 1)):
        problems.append(f"{len(table)} steps are logged, the recipe says {steps}")
    for name in table.column_names:
        values = _values(table, name)
        if wrong := int((~np.isfinite(values)).sum()):
            problems.append(f"{name} is not finite at {wrong} of {len(values)} steps")
    return no_problems(problems, f"all metrics of {len(table)} steps are finite", steps=len(table))


def _coarse_loss(output: Published) -> Verdict:
    return _check_no_rise(output, None, "in the first quarter")


def _coarse_loss_kept(output: Published) -> Verdict:
    """Check that training at a higher resolution does not raise the loss of the coarse scales.

    The paper saw this at 512 pixels, where the many new tokens of the fine scales degraded the coarse scales.

    The previous stage's metrics are not comparable, because its images were smaller and its mixture may have
    differed. Instead, the baseline is the first steps of this stage, which measure the previous weights on
    this stage's packs. Packs come in random order, so the last steps see the same kind of data. The check
    `coarse_loss` would miss a loss that rises at once and then recovers only partly.
    """
    return _check_no_rise(output, FIRST_STEPS, "with the previous stage's weights")


def _check_no_rise(output: Published, most: int | None, start: str) -> Verdict:
    """Check that the coarse scales' loss is not significantly higher at the end of a stage than at its start.

    The last quarter of the steps is compared with the first quarter.

    Args:
        most: the maximum number of steps to use from the first quarter, or None for all.
        start: the phrase that describes these first steps in the verdict.
    """
    if not output.settings.stage.learning_rate:
        return Verdict(True, "with a learning rate of 0, no weight has changed")
    table = output.table(METRICS)[output.settings.stage.resumed_steps :]  # Other data has another loss.
    logged = (name for name in table.column_names if table[name].null_count < len(table))
    measured = (re.fullmatch(r"loss/scale_(\d+)", name) for name in logged)
    names = [f"loss/scale_{scale}" for scale in sorted(int(found[1]) for found in measured if found)]
    names = names[:COARSE_SCALES]
    if not names and "loss/text" in table.column_names:
        return Verdict(True, "the stage predicts only text")
    if not names:
        return Verdict(False, "no per-scale loss is logged")
    rows = zip(*(table[name].to_pylist() for name in names), strict=True)
    # A skipped step may lack the loss of some scales.
    loss = np.array([row for row in rows if None not in row]).mean(axis=1)
    window = max(1, len(loss) // 4)
    compared = loss[: min(window, most or window)], loss[-window:]
    first, last = (float(part.mean()) for part in compared)
    noise = float(np.sqrt(sum(part.var() / len(part) for part in compared)))
    # So few steps cannot estimate their own variance. The differences between consecutive steps can, and a
    # trend does not inflate them.
    if 1 < window < _FEW_STEPS:
        noise += float(np.diff(loss).std(ddof=1) / np.sqrt(window))
    passed = window == 1 or last - first <= max(TOLERANCE * first, STANDARD_ERRORS * noise)
    why = f"loss of the {len(names)} coarsest scales: {first:.4f} {start}, {last:.4f} at the end"
    why += " (too few steps to tell)" if window == 1 else ""
    return Verdict(passed, why, {"first": str(first), "last": str(last)})


def _values(table: pa.Table, name: str) -> npt.NDArray[np.float64]:
    """Return a metric's values as an array. Steps without a value are left out, but NaN values are kept."""
    return np.array([value for value in table[name].to_pylist() if value is not None], np.float64)


def _check_weights_complete(output: Published) -> Verdict:
    """Check that the saved model has a `config.json`, and weight files of the sizes in their headers."""
    names = output.manifest.paths(".safetensors")
    problems = [] if names else ["no weights are published"]
    for name in names:
        uri = storage.join(output.folder, name)
        size = storage.file_info(uri).bytes
        length = int.from_bytes(storage.read_range(uri, 0, 8), "little")
        if 8 + length > size:
            problems.append(f"{name}: its header is truncated")
            continue
        header = json.loads(storage.read_range(uri, 8, length))
        ends = [entry["data_offsets"][1] for key, entry in header.items() if key != "__metadata__"]
        if not ends or 8 + length + max(ends) != size:
            problems.append(f"{name}: {size} bytes, its header says {8 + length + max(ends, default=0)}")
    if not output.manifest.paths("config.json"):
        problems.append("no config.json is published")
    return no_problems(problems, f"{len(names)} weight file(s), complete", files=len(names))


FINITE = Check("loss_finite", "Every step is logged, and no metric is NaN or infinite.", _finite)
COARSE_LOSS = Check("coarse_loss", "The coarse scales' loss does not rise over the stage.", _coarse_loss)
COARSE_LOSS_KEPT = Check(
    "coarse_loss_kept",
    "At the higher resolution, the coarse scales' loss does not exceed the previous stage's.",
    _coarse_loss_kept,
)
LANGUAGE_KEPT = Check(
    "language_kept",
    f"The loss on some fixed prose is at most {MAX_RISE} nats per token above the language model's.",
    _check_language_kept,
    blocks=False,
)
RESUMABLE = Check(
    "resumable", "The next stage can start from the published weights.", _check_weights_complete
)
