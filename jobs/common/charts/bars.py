"""Plot the counts and measurements of jobs as bar charts, funnels, histograms and loss curves."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import TYPE_CHECKING

import numpy as np
import numpy.typing as npt

from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.tally import Tally, tally_stages
from nextscale.jobs.common.charts.style import (
    BLUE,
    GREEN,
    INK,
    LINES,
    MUTED,
    ORANGE,
    RED,
    dress,
    encode_figure,
    new_figure,
)

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_WIDTH = 7.6
_MAX_BARS = 40
_MAX_NAME = 34
_CAPTION_CHARACTERS = 95
_SMOOTH_FROM = 40
_BINS = 30
_LOG_AXIS_RATIO = 50
"""The ratio of the largest to the smallest value above which a histogram uses a logarithmic axis."""


@dataclass(frozen=True)
class FunnelStage:
    """One bar of a funnel chart: the number of records that a stage kept, and its rejections by reason."""

    name: str
    kept: int
    rejected: Mapping[str, int] = field(default_factory=dict)
    errored: int = 0

    def tally(self) -> Tally:
        """Return the stage's counts as a run's summary and the web UI show them."""
        total = self.kept + sum(self.rejected.values()) + self.errored
        counts = Counts(total=total, kept=self.kept, rejected=dict(self.rejected), errored=self.errored)
        return tally_stages([counts])


def bar_chart(
    values: Mapping[str, float], title: str, unit: str = "", reference: Mapping[str, float] | None = None
) -> bytes:
    """Plot a horizontal bar for each value, in the given order, and return the image's bytes.

    Each `reference` value is marked as a tick on the bar of the same name.
    """
    from matplotlib.ticker import MaxNLocator

    shown = dict(list(values.items())[:_MAX_BARS])
    more = f" (first {_MAX_BARS} of {len(values)})" if len(values) > _MAX_BARS else ""
    figure = new_figure(_WIDTH, 1.1 + 0.3 * max(1, len(shown)))
    axes = figure.add_subplot()
    bars = axes.barh(range(len(shown)), list(shown.values()), color=BLUE, height=0.64)
    axes.bar_label(bars, [number(value) for value in shown.values()], padding=5, fontsize=9, color=INK)
    reference = reference or {}
    if marks := [(reference[name], row) for row, name in enumerate(shown) if name in reference]:
        levels, rows = zip(*marks, strict=True)
        axes.scatter(levels, rows, marker="|", s=240, linewidths=2.2, color=ORANGE, zorder=3)
    _name_rows(axes, list(shown))
    dress(axes, title + more)
    axes.set_xlabel(unit, fontsize=9)
    axes.margins(x=0.12)
    axes.grid(axis="x", color=LINES, linewidth=0.8)
    if all(float(value).is_integer() for value in shown.values()):  # Counts get whole-number ticks.
        axes.xaxis.set_major_locator(MaxNLocator(integer=True))
    return encode_figure(figure)


def funnel(stages: Sequence[FunnelStage], title: str = "What each stage kept") -> bytes:
    """Plot each stage's kept and rejected records as a stacked bar, and return the image's bytes.

    Every rejection reason is listed below its bar, and so are the errored and the forgotten records.
    """
    tallies = [stage.tally() for stage in stages]
    captions = [textwrap.wrap(_describe_losses(tally), _CAPTION_CHARACTERS) for tally in tallies]
    # Each further line of a caption moves the later bars down.
    *rows, end = accumulate((0.77 + 0.23 * len(lines) for lines in captions), initial=0.0)
    figure = new_figure(_WIDTH, 1.0 + 0.62 * max(1, end))
    axes = figure.add_subplot()
    kept = [tally.kept for tally in tallies]
    lost = [tally.total - tally.kept for tally in tallies]
    axes.barh(rows, kept, color=GREEN, height=0.42, label="kept")
    axes.barh(rows, lost, left=kept, color=RED, alpha=0.55, height=0.42, label="rejected")
    widest = max([1, *(tally.total for tally in tallies)])
    for row, tally, lines in zip(rows, tallies, captions, strict=True):
        label = f"{tally.kept:,} of {tally.total:,}" if tally.kept < tally.total else f"{tally.kept:,}"
        axes.text(tally.total + widest / 90, row, label, va="center", fontsize=10, color=INK)
        axes.text(0, row + 0.26, "\n".join(lines), va="top", fontsize=8, color=MUTED, parse_math=False)
    _name_rows(axes, [stage.name for stage in stages], rows)
    dress(axes, title)
    axes.set_xlim(0, widest * 1.3)
    axes.set_ylim(max(1, end) - 0.35, -0.5)
    axes.xaxis.set_visible(False)
    axes.spines["bottom"].set_visible(False)
    return encode_figure(figure)


def histogram(values: npt.NDArray[np.generic], title: str, unit: str) -> bytes:
    """Plot a histogram, on a log axis if the values span a wide range, and return the image's bytes."""
    numbers = np.asarray(values, np.float64)
    low, high = float(numbers.min()), float(numbers.max())
    logarithmic = low > 0 and high / low > _LOG_AXIS_RATIO
    high = high if high > low else low + 1
    edges = np.geomspace(low, high, _BINS) if logarithmic else np.linspace(low, high, _BINS)
    figure = new_figure(_WIDTH, 2.8)
    axes = figure.add_subplot()
    axes.hist(numbers, list(edges), color=BLUE, rwidth=0.92)
    if logarithmic:
        axes.set_xscale("log")
    dress(axes, title)
    axes.set_xlabel(unit, fontsize=9)
    axes.grid(axis="y", color=LINES, linewidth=0.8)
    return encode_figure(figure)


def loss_curves(
    steps: Sequence[int],
    curves: Mapping[str, Sequence[float]],
    title: str = "Loss",
    unit: str = "nats per token",
) -> bytes:
    """Plot a line for each curve over the training steps, and return the image's bytes.

    The colours go from dark to bright in the given order. Long curves are smoothed.

    Raises:
        ValueError: a curve does not have one value per step.
    """
    import matplotlib

    figure = new_figure(_WIDTH, 4.2)
    axes = figure.add_subplot()
    colors = matplotlib.colormaps["viridis"](np.linspace(0, 0.88, max(1, len(curves))))
    for (name, values), color in zip(curves.items(), colors, strict=False):
        if len(values) != len(steps):
            raise ValueError(f"{len(values)} values of {name!r} for {len(steps)} steps")
        if len(values) >= _SMOOTH_FROM:
            axes.plot(steps, values, color=color, linewidth=0.8, alpha=0.25)
        axes.plot(steps, _smooth(values), color=color, linewidth=1.8, label=name)
    dress(axes, title)
    axes.set_xlabel("step", fontsize=9)
    axes.set_ylabel(unit, fontsize=9)
    axes.grid(color=LINES, linewidth=0.8)
    if curves:
        legend = figure.legend(loc="outside right upper", frameon=False, fontsize=9, labelcolor=INK)
        for text in legend.get_texts():
            text.set_parse_math(False)
    return encode_figure(figure)


def _name_rows(axes: Axes, names: list[str], rows: Sequence[float] = ()) -> None:
    short = [name if len(name) <= _MAX_NAME else name[: _MAX_NAME - 1] + "…" for name in names]
    axes.set_yticks(rows or range(len(short)), short, parse_math=False)
    axes.set_ylim(max(1, len(short)) - 0.4, -0.6)


def _describe_losses(tally: Tally) -> str:
    """Return a caption with all rejection reasons of a stage, and its errored and forgotten records."""
    rejected = f"rejected: {tally.describe_reasons()}" if tally.rejected else "nothing rejected"
    others = {"errored": tally.errored, "forgotten": tally.forgotten}
    return "; ".join([rejected, *(f"{name}: {number:,}" for name, number in others.items() if number)])


def _smooth(values: Sequence[float]) -> list[float]:
    """Smooth a long curve by the mean over the nearest 5% of the steps on either side."""
    if len(values) < _SMOOTH_FROM:
        return list(values)
    reach = len(values) // 20
    smooth = []
    for at in range(len(values)):
        # Steps without any text have no text loss.
        known = [value for value in values[max(0, at - reach) : at + reach + 1] if not math.isnan(value)]
        smooth.append(sum(known) / len(known) if known else math.nan)
    return smooth


def number(value: float) -> str:
    """Format a number for display, such as 12,345 or 0.873 or 1.2e+15."""
    if value == int(value) and abs(value) < 1e9:
        return f"{int(value):,}"
    return f"{value:.3g}"
