"""Group `training`: one asset per stage of the recipe, each starting from the one before."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.assets.checks import Check, Published, Verdict, no_problems
from nextscale.assets.job_asset import JobAsset
from nextscale.infra import storage
from nextscale.infra.job import Resources
from nextscale.jobs.recipe import Device, Recipe
from nextscale.jobs.train.settings import BEST, HOW_IT_RUNS, IN_PACKS, TrainSettings

METRICS = "data/metrics.parquet"
COARSE_SCALES = 3
"""Number of scales whose loss shows whether the model learns the layout of pictures."""

TOLERANCE = 0.02
"""How far the coarse scales' loss may rise, as a share: a stage may start from a well-trained model."""

STANDARD_ERRORS = 3.0
"""It may also rise by this many, of the difference of the two means, because steps see different pictures."""

_FEW_STEPS = 5
"""In a quarter of a stage."""

FIRST_STEPS = 20
"""While the learning rate is still low, the weights are nearly those of the stage before."""

GPUS: dict[Device, float | None] = {"auto": None, "cpu": 0.0, "cuda": 1.0}
"""Per worker of a training."""


def assets(recipe: Recipe, stage: str) -> list[JobAsset]:
    """The checkpoint of a stage."""
    names = list(recipe.stages)
    earlier, start = names[: names.index(stage)], recipe.stages[stage].start_from
    found = recipe.stages[stage].starts_from(earlier)
    before = [found[0]] if found else [] if start else earlier[-1:]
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
                needed=_needed(recipe, stage),
            ),
            description=f"The transformer after stage {stage}.",
            checks=(FINITE, COARSE_LOSS, *_if_level_grows(recipe, stage, before), RESUMABLE),
            thresholds={"stage": HOW_IT_RUNS | IN_PACKS, "needed": True},
            at_launch=("stage", HOW_IT_RUNS),
            resources=Resources(gpus=GPUS[recipe.device]),
            version="3",
        )
    ]


def _if_level_grows(recipe: Recipe, stage: str, before: Sequence[str]) -> tuple[Check, ...]:
    """The check for a stage with larger pictures than the one that it starts from."""
    pixels = [recipe.levels[recipe.stages[name].level].pixels for name in (*before, stage)]
    return (COARSE_LOSS_KEPT,) if pixels[0] < pixels[-1] else ()


def _needed(recipe: Recipe, stage: str) -> tuple[int, ...]:
    """Steps of a stage that others start from."""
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
    return _no_rise(output, None, "in the first quarter")


def _coarse_loss_kept(output: Published) -> Verdict:
    """Find what the paper saw at 512: the many new tokens of fine scales spoil the coarse ones.

    The figures of the stage before cannot be compared: its pictures were smaller, and its mixture may have
    been another. But the first steps of this stage measure the weights of the stage before on this stage's
    packs, and packs come in random order, so its last steps see the same kind of data. `coarse_loss` misses a
    loss that rises at once and then falls, but not as far as before.
    """
    return _no_rise(output, FIRST_STEPS, "with the previous stage's weights")


def _no_rise(output: Published, most: int | None, start: str) -> Verdict:
    """Compare the coarse scales' loss of the last quarter with the first, or its `most` first steps."""
    if not output.settings.stage.learning_rate:
        return Verdict(True, "with a learning rate of 0, no weight has changed")
    table = output.table(METRICS)
    measured = (re.fullmatch(r"loss/scale_(\d+)", name) for name in table.column_names)
    names = [f"loss/scale_{scale}" for scale in sorted(int(found[1]) for found in measured if found)]
    names = names[:COARSE_SCALES]
    if not names and "loss/text" in table.column_names:
        return Verdict(True, "the stage predicts only text")
    if not names:
        return Verdict(False, "no per-scale loss is logged")
    rows = zip(*(table[name].to_pylist() for name in names), strict=True)
    loss = np.array([row for row in rows if None not in row]).mean(axis=1)  # a skipped step may lack some
    window = max(1, len(loss) // 4)
    compared = loss[: min(window, most or window)], loss[-window:]
    first, last = (float(part.mean()) for part in compared)
    noise = float(np.sqrt(sum(part.var() / len(part) for part in compared)))
    if 1 < window < _FEW_STEPS:  # too few to show their own variance; that from step to step has no trend
        noise += float(np.diff(loss).std(ddof=1) / np.sqrt(window))
    passed = window == 1 or last - first <= max(TOLERANCE * first, STANDARD_ERRORS * noise)
    why = f"loss of the {len(names)} coarsest scales: {first:.4f} {start}, {last:.4f} at the end"
    why += " (too few steps to tell)" if window == 1 else ""
    return Verdict(passed, why, {"first": str(first), "last": str(last)})


def _values(table: pa.Table, name: str) -> npt.NDArray[np.float64]:
    """A column's measurements; steps without one are left out, NaN values are kept."""
    return np.array([value for value in table[name].to_pylist() if value is not None], np.float64)


def _usable(output: Published) -> Verdict:
    """The published model is complete: each weight file's header agrees with its size."""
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
RESUMABLE = Check("resumable", "The next stage can start from the published weights.", _usable)
