"""Read a training's metrics as arrays, for charts and for the final losses that tables show.

Shapes: N steps at which a metric was measured.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.jobs.common.training.reporting.progress import CURVES, read_progress, read_standing
from nextscale.jobs.common.training.reporting.run_files import METRICS, measurements
from nextscale.jobs.train.held_out.by_family import read_family_curves

LOSS, HELD_OUT_LOSS = CURVES

FAMILY_LOSS = "held_out_family/"
"""The prefix of the metric with one family's held-out loss, as in `held_out_family/t2i`."""

FINAL_VALUES = (
    "A training loss is the mean over the last tenth of the steps, and a held-out loss is that of the last "
    "checkpoint."
)
"""The sentence that explains `Series.final_value` wherever such values are shown."""

MIN_AVERAGED_STEPS = 5
"""The number of steps below which a mean training loss says more about the batches than about the model."""

_HUGE = 1e4

_DERIVED = {"image": ("loss/scale_*", "tokens/scale_*"), "text": ("loss/text",)}
"""The columns that the image loss and the text loss are computed from, as in `modality_losses.py`."""


@dataclass(frozen=True)
class Series:
    """The finite values of one metric of a training, in the order of their steps. There is at least one."""

    name: str
    steps_N: npt.NDArray[np.int64]
    values_N: npt.NDArray[np.float64]

    @property
    def is_noisy(self) -> bool:
        """Whether each value comes from a different batch, so that a mean over steps says more than one."""
        return "held_out" not in self.name and self.name != "learning_rate"

    @property
    def initial_value(self) -> float:
        """The mean over the first tenth of the steps, or the first value if the metric is not noisy."""
        window = math.ceil(self.steps_N[-1] / 10) if self.is_noisy else 1
        return float(self.values_N[self.steps_N < self.steps_N[0] + max(1, window)].mean())

    @property
    def final_value(self) -> float:
        """The mean over the last tenth of the steps, or the last value if the metric is not noisy."""
        last = int(self.steps_N[-1])
        window = math.ceil(last / 10) if self.is_noisy else 1
        return float(self.values_N[self.steps_N > last - max(1, window)].mean())

    @property
    def is_too_short(self) -> bool:
        """Whether `final_value` is the mean of so few batches that it must not rank a model."""
        return self.is_noisy and math.ceil(self.steps_N[-1] / 10) < MIN_AVERAGED_STEPS

    def to_dict(self) -> dict[int, float]:
        """Return the values by step."""
        return dict(zip(self.steps_N.tolist(), self.values_N.tolist(), strict=True))

    def compute_moving_mean(self, window: int) -> npt.NDArray[np.float64]:
        """Return, for each step, the mean of the values in the last `window` steps up to that step [N]."""
        if self.steps_N[-1] - self.steps_N[0] < len(self.steps_N):  # Without gaps, no search is needed.
            starts_N = np.maximum(0, np.arange(1, len(self.steps_N) + 1) - window)
        else:
            starts_N = np.searchsorted(self.steps_N, self.steps_N - window, side="right")
        # In one running sum, an exploded gradient would swallow the digits of all later values.
        is_huge_N = np.abs(self.values_N) > _HUGE
        totals_N = np.zeros(len(starts_N))
        parts = (
            [self.values_N * ~is_huge_N, self.values_N * is_huge_N] if is_huge_N.any() else [self.values_N]
        )
        for part_N in parts:
            sums = np.concatenate([[0], np.cumsum(part_N)])
            totals_N += sums[1:] - sums[starts_N]
        counts_N = np.arange(1, len(starts_N) + 1) - starts_N
        # Rounding removes the noise of the subtraction, which a chart of a constant would magnify.
        means_N: npt.NDArray[np.float64] = (
            (totals_N / counts_N).clip(-3e38, 3e38).astype(np.float32).astype(np.float64)
        )
        return means_N


def read_series(folder: str, names: Sequence[str], until: int | None = None) -> dict[str, Series]:
    """Read some metrics of the training in a folder. Metrics without values are left out.

    A running training has exact values up to its last checkpoint. After that step, only the subsampled losses
    of its progress file are known.

    Args:
        names: columns of the training's metrics table, patterns such as `reward/*`, `image`, `text`, or
            a family's name after `FAMILY_LOSS`.
        until: the last step to include. Default: all steps.
    """
    table = measurements(folder, ["step", *(one for name in names for one in _DERIVED.get(name, [name]))])
    columns = _to_arrays(table) if table is not None else {"step": np.zeros(0)}
    steps_N = columns.pop("step").astype(np.int64)
    points = {name: (steps_N, values_N) for name, values_N in _derive_losses(columns, names).items()}
    for name, curve in _read_live_curves(folder).items():
        if name in names:
            newer = {step: value for step, value in curve.items() if step > steps_N.max(initial=0)}
            known = points.get(name, (steps_N[:0], np.zeros(0)))
            points[name] = (
                np.append(known[0], np.array([*newer], int)),
                np.append(known[1], [*newer.values()]),
            )
    if any(name.startswith(FAMILY_LOSS) for name in names):
        for family, curve in read_family_curves(folder).items():
            if FAMILY_LOSS + family in names:
                points[FAMILY_LOSS + family] = np.array([*curve], np.int64), np.array([*curve.values()])
    found = {}
    for name, (steps_N, values_N) in points.items():
        if (is_kept_N := np.isfinite(values_N) & (steps_N <= (math.inf if until is None else until))).any():
            kept = slice(None) if is_kept_N.all() else is_kept_N
            found[name] = Series(name, steps_N[kept], values_N[kept])
    return found


def with_end_values(folder: str, metadata: Mapping[str, Any]) -> dict[str, Any]:
    """Return an output's metadata, with a training's `first` and `last` metrics as `Series` defines them.

    A manifest stores means over a fixed number of steps, which cover most of a short training. Summaries use
    this function, so that they agree with the tables of models.
    """
    if not {"steps", "first", "last"} <= metadata.keys():
        return dict(metadata)
    first, last = metadata["first"], metadata["last"]
    found = read_series(folder, list(first | last))
    return {
        **metadata,
        "first": first | {name: one.initial_value for name, one in found.items() if name in first},
        "last": last | {name: one.final_value for name, one in found.items()},
    }


def count_tokens(folder: str, steps_N: npt.NDArray[np.int64]) -> npt.NDArray[np.float64] | None:
    """Return the number of tokens that a training has read after each of some steps [N], or None if unknown.

    Steps after the last checkpoint are assumed to have as many tokens as an average step.
    """
    if (tokens := read_series(folder, ["tokens"]).get("tokens")) is None:
        progress = read_progress(folder)
        return steps_N.astype(np.float64) * progress.tokens if progress and progress.tokens else None
    later_N = np.maximum(0, steps_N - tokens.steps_N[-1]) * tokens.values_N.mean()
    total_N: npt.NDArray[np.float64] = np.interp(steps_N, tokens.steps_N, tokens.values_N.cumsum()) + later_N
    return total_N


def count_seconds(folder: str, steps_N: npt.NDArray[np.int64]) -> npt.NDArray[np.float64] | None:
    """Return a training's running time in seconds after each of some steps [N], or None if it is unknown.

    Times between the recorded steps are interpolated. If only the total time was recorded, all steps are
    assumed to have taken equally long.
    """
    progress = read_progress(folder)
    if progress is None or not (progress.spent_by_step or (progress.spent and progress.step)):
        return None
    steps, seconds = zip(*(progress.spent_by_step or {progress.step: progress.spent}).items(), strict=True)
    # A continued training has the steps of the training before it, but not their times.
    inherited = (steps[0] - 1) * (seconds[-1] - seconds[0]) / max(1, steps[-1] - steps[0])
    return np.asarray(np.interp(steps_N, [0, *steps], [0, *(inherited + one for one in seconds)]))


def _to_arrays(table: pa.Table) -> dict[str, npt.NDArray[np.float64]]:
    """Convert each column to an array [N], with NaN for the steps in which it was not measured."""
    return {name: table[name].cast(pa.float64()).to_numpy() for name in table.column_names}


def _derive_losses(
    columns: dict[str, npt.NDArray[np.float64]], names: Sequence[str]
) -> dict[str, npt.NDArray[np.float64]]:
    """Replace the columns that `image` and `text` are computed from by these metrics, if they are named."""
    found = dict(columns)
    if "text" in names and "loss/text" in found:
        found["text"] = found.pop("loss/text")
    scales = [name.removeprefix("tokens/") for name in columns if name.startswith("tokens/scale_")]
    if "image" in names and scales:
        total_N, count_N = np.zeros((2, len(columns[f"tokens/{scales[0]}"])))
        for scale in scales:
            tokens_N, losses_N = found.pop(f"tokens/{scale}"), found.pop(f"loss/{scale}")
            np.add(total_N, tokens_N * losses_N, out=total_N, where=tokens_N > 0)
            np.add(count_N, tokens_N, out=count_N, where=tokens_N > 0)
        with np.errstate(invalid="ignore"):  # A step without image tokens has no image loss.
            found["image"] = total_N / count_N
    return found


def _read_live_curves(folder: str) -> dict[str, dict[int, float]]:
    if storage.exists(storage.join(folder, METRICS)):
        return {}
    standing, progress = read_standing(folder), read_progress(folder)
    # A stopped training repeats the steps after its checkpoint. Without a checkpoint, these are all it has.
    return progress.curves if standing and (standing.running or not standing.step) and progress else {}
