"""Plot the curves of several training runs, with each group's mean as a line and its range as a band."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

import numpy as np
import numpy.typing as npt
from matplotlib.ticker import MaxNLocator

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

_COLOURS = (BLUE, ORANGE, GREEN, RED, "#8659b5", MUTED)
_DASHES = ("-", "--", ":", "-.")
_MAX_POINTS = 40
"""The maximum number of points in a plotted curve. Longer curves are averaged over windows of steps."""


def band_chart(groups: Mapping[str, Sequence[Mapping[int, float]]], title: str) -> bytes:
    """Plot each group's mean curve with a band from its minimum to its maximum, and return the image's bytes.

    Each curve maps steps to values. An empty group is not plotted, but still uses up its colour.
    """
    figure = new_figure(5, 3.3)
    axes = figure.add_subplot()
    for number, (name, curves) in enumerate(groups.items()):
        if not curves:
            continue
        steps_P, values_RP = _average_in_windows(curves)
        # Dashes keep identical curves visible, such as those of a stage that several variants share.
        style = {"color": _COLOURS[number % len(_COLOURS)], "linestyle": _DASHES[number % len(_DASHES)]}
        low_P, mean_P, high_P = (reduce(values_RP, axis=0) for reduce in (np.nanmin, np.nanmean, np.nanmax))
        if len(steps_P) < _MAX_POINTS // 4:
            axes.errorbar(
                steps_P,
                mean_P,
                np.abs([mean_P - low_P, high_P - mean_P]),
                fmt="o",
                color=style["color"],
                ms=4,
            )
        axes.fill_between(steps_P, low_P, high_P, color=style["color"], alpha=0.18, linewidth=0)
        axes.plot(steps_P, mean_P, linewidth=1.7, label=name, color=style["color"], ls=style["linestyle"])
    dress(axes, title)
    axes.set_xlabel("step", fontsize=9)
    axes.xaxis.set_major_locator(MaxNLocator(6, integer=True, min_n_ticks=1))
    axes.grid(color=LINES, linewidth=0.8)
    axes.legend(frameon=False, fontsize=9, labelcolor=INK)
    return encode_figure(figure)


def _average_in_windows(curves: Sequence[Mapping[int, float]]) -> tuple[list[int], npt.NDArray[np.float64]]:
    """Average curves over windows of steps, and return each window's last step and the means [runs, windows].

    A mean is NaN if the run has no value in that window.
    """
    steps = sorted({step for curve in curves for step in curve})
    size = math.ceil(len(steps) / _MAX_POINTS)
    windows = [steps[start : start + size] for start in range(0, len(steps), size)]
    known = [[[curve[step] for step in window if step in curve] for window in windows] for curve in curves]
    means = [[np.mean(values) if values else np.nan for values in run] for run in known]
    return [window[-1] for window in windows], np.array(means)
