"""Describe the interactive charts of trainings, and serve their points.

The browser asks for one curve at a time, for the range that it shows. Smoothing is computed here, from all
steps, so that it means the same for a curve of any length and at any zoom.

Shapes: N steps at which a metric was measured, P points that are sent.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Annotated, Any, Literal

import numpy as np
import numpy.typing as npt
from fastapi import APIRouter, Query

from nextscale.jobs.train.held_out.by_family import read_family_curves
from nextscale.pipelines.pages.site import Here, link
from nextscale.pipelines.pages.training.watching import Run, TrainingSnapshot, folder_of
from nextscale.pipelines.workspace.models.comparison import CurveSource
from nextscale.pipelines.workspace.models.labels import run_of
from nextscale.pipelines.workspace.models.series import (
    FAMILY_LOSS,
    HELD_OUT_LOSS,
    LOSS,
    count_seconds,
    count_tokens,
    read_series,
)

MAX_POINTS = 800
"""The maximum number of points that are sent for one curve."""

_TRAINING_CHARTS = {
    "loss": {"training": LOSS, "held out": HELD_OUT_LOSS},
    "image loss": {"training": "image", "held out": "held_out/image"},
    "text loss": {"training": "text", "held out": "held_out/text"},
    "loss on prose": {"held out": "held_out/prose"},
    "gradient norm": {"gradient norm": "gradient_norm"},
    "learning rate": {"learning rate": "learning_rate"},
}
"""The charts of a single training: the metric of each line, by the chart's title and the line's label."""

routes = APIRouter(prefix="/training")


@dataclass(frozen=True)
class Line:
    """One curve of a chart: its label, the URL of its points, and the index of its colour."""

    label: str
    url: str
    colour: int


def describe_training(folder: str, only_loss: bool = False) -> dict[str, list[dict[str, Any]]]:
    """Return the lines of a training's charts by title, as the template macro `charts` takes them."""
    charts = {"loss": _TRAINING_CHARTS["loss"]}
    if rewards := read_series(folder, ["reward/*"]):
        # The policy loss stays near 0, whatever the model learns.
        charts = {"reward": {name.partition("/")[2]: name for name in rewards}}
    if families := read_family_curves(folder):
        charts["held-out loss by family"] = {name: FAMILY_LOSS + name for name in families}
    if not only_loss:
        known = read_series(folder, [name for lines in _TRAINING_CHARTS.values() for name in lines.values()])
        for title, lines in _TRAINING_CHARTS.items():
            if title != "loss" and known.keys() & lines.values():
                charts[title] = lines
    return {
        title: [asdict(Line(label, _link(folder, name), n)) for n, (label, name) in enumerate(lines.items())]
        for title, lines in charts.items()
    }


def describe_comparison(
    sources: Mapping[str, Sequence[CurveSource]], variants: Sequence[str], has_seeds: bool
) -> dict[str, list[dict[str, Any]]]:
    """Return the lines of a comparison's charts by title. All seeds of a variant have the same colour."""
    return {
        title: [
            asdict(
                Line(
                    f"{one.variant}, seed {one.seed}" if has_seeds else one.variant,
                    _link(one.folder, one.metric, one.last_step),
                    variants.index(one.variant),
                )
            )
            for one in some
        ]
        for title, some in sorted(sources.items(), key=lambda pair: ("held-out" in pair[0], len(pair[0])))
    }


def _link(folder: str, metric: str, until: int | None = None) -> str:
    return link("/training/series", run=run_of(folder), metric=metric, until=until)


@routes.get("/series")
def series(
    site: Here,
    run: Run,
    metric: Annotated[str, Query(max_length=200)],
    x: Literal["steps", "tokens", "minutes"] = "steps",
    window: Annotated[int, Query(ge=1, le=10**9)] = 1,
    until: Annotated[int | None, Query(ge=0, le=10**12)] = None,
    low: float = -np.inf,
    high: float = np.inf,
) -> dict[str, Any]:
    """Return the points of one curve of a training, between `low` and `high` on the x axis.

    The response has the `values`, the `smoothed` means over the last `window` steps if they differ, the
    number of `steps`, whether the training is `unfinished`, and whether it recorded this x axis (`has_x`).
    """
    folder = folder_of(site, run)
    standing, found = TrainingSnapshot(folder, run).standing, read_series(folder, [metric], until).get(metric)
    answer: dict[str, Any] = {"unfinished": standing is not None, "steps": 0, "has_x": True}
    if found is None:
        return answer
    answer["steps"] = int(found.steps_N[-1])
    x_N = _convert_steps(folder, found.steps_N, x)
    if x_N is None:
        return answer | {"has_x": False}
    # One more point on each side lets the line reach the edges of the chart.
    shown = slice(max(0, int(np.searchsorted(x_N, low)) - 1), int(np.searchsorted(x_N, high, "right")) + 1)
    answer["values"] = _subsample(x_N[shown], found.values_N[shown])
    if window > 1 and found.is_noisy:
        answer["smoothed"] = _subsample(x_N[shown], found.compute_moving_mean(window)[shown])
    return answer


def _convert_steps(folder: str, steps_N: npt.NDArray[np.int64], x: str) -> npt.NDArray[np.float64] | None:
    if x == "minutes":
        seconds_N = count_seconds(folder, steps_N)
        return None if seconds_N is None else seconds_N / 60
    return count_tokens(folder, steps_N) if x == "tokens" else steps_N.astype(np.float64)


def _subsample(x_N: npt.NDArray[np.float64], y_N: npt.NDArray[np.float64]) -> list[list[float]]:
    """Return the x and the y of at most `MAX_POINTS` points of a curve [2, P].

    The first and last point are kept, and the lowest and highest point of each interval, so no spike is lost.
    """
    kept_P = np.arange(len(x_N))
    if len(x_N) > MAX_POINTS:
        size = -(-len(x_N) // (MAX_POINTS // 2 - 1))
        starts = np.arange(0, len(x_N), size)
        intervals = np.pad(y_N, (0, -len(y_N) % size), mode="edge").reshape(-1, size)
        extremes = [starts + intervals.argmin(1), starts + intervals.argmax(1)]
        kept_P = np.unique(np.concatenate([[0, len(x_N) - 1], *extremes]))
    return [x_N[kept_P].tolist(), y_N[kept_P].tolist()]
