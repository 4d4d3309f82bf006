"""Plot how full the packs are, and how the packers compare."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

import numpy as np
import numpy.typing as npt

from nextscale.jobs.common.charts.bars import number
from nextscale.jobs.common.charts.style import (
    BLUE,
    GREEN,
    INK,
    LINES,
    ORANGE,
    dress,
    encode_figure,
    new_figure,
)
from nextscale.jobs.pack.records import Floats

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_WIDTH = 7.6

_NAMES = {
    "batch_padding": "batch padding",
    "padding_to_cap": "padding up to the cap",
    "fixed_length": "fixed length",
    "fixed_budget": "fixed budget (paper)",
}


def pack_fill(tokens: npt.ArrayLike, costs: npt.ArrayLike, max_tokens: int, budget: float) -> bytes:
    """Return a PNG with histograms of the fractions of the token cap and compute budget that packs use."""
    figure = new_figure(_WIDTH, 3.2)
    left, right = figure.subplots(1, 2, sharey=True)
    _histogram(left, np.asarray(tokens) / max_tokens, f"utilisation of {max_tokens:,} tokens", BLUE)
    _histogram(right, np.asarray(costs) / budget, f"utilisation of {number(budget)} FLOPs", ORANGE)
    left.set_ylabel("packs", fontsize=9)
    title = "Pack utilisation"
    figure.suptitle(title, x=0.01, ha="left", fontsize=12, fontweight="bold", color=INK)
    return encode_figure(figure)


def packer_bars(figures: Mapping[str, Mapping[str, float]], ranks: int) -> bytes:
    """Return a PNG with bar charts that compare the packers by throughput, balance and token fill.

    Args:
        figures: each packer's `throughput` (relative to the paper's packer), `balance` and `token_fill`.
        ranks: the number of packs per step.
    """
    figure = new_figure(_WIDTH, 3.2)
    panels = figure.subplots(1, 3, sharey=True)
    titles = {
        "throughput": ("tokens/s, simulated", GREEN),
        "balance": ("balance, mean / max compute", ORANGE),
        "token_fill": ("token fill, tokens / cap", BLUE),
    }
    for axes, (measure, (title, color)) in zip(panels, titles.items(), strict=True):
        values = [one[measure] for one in figures.values()]
        bars = axes.barh(range(len(values)), values, color=color, height=0.62)
        suffix = "×" if measure == "throughput" else ""
        axes.bar_label(bars, [f"{value:.3g}{suffix}" for value in values], padding=4, fontsize=9, color=INK)
        dress(axes, "")
        axes.set_title(title, loc="left", fontsize=10, color=INK)
        axes.margins(x=0.25)
        axes.xaxis.set_visible(False)
        axes.spines["bottom"].set_visible(False)
    panels[0].set_yticks(range(len(figures)), [_NAMES.get(name, name) for name in figures])
    panels[0].invert_yaxis()
    title = f"Packers on the same documents, {ranks:,} packs per step"
    figure.suptitle(title, x=0.01, ha="left", fontsize=12, fontweight="bold", color=INK)
    return encode_figure(figure)


def _histogram(axes: Axes, shares: Floats, label: str, color: str) -> None:
    from matplotlib.ticker import PercentFormatter

    top = max(1.0, float(shares.max(initial=0)))
    axes.hist(shares, bins=np.linspace(0, top, 26).tolist(), color=color)
    mean = f"{shares.mean():.1%} on average" if len(shares) else "no packs"
    dress(axes, "")
    axes.set_title(mean, loc="left", fontsize=10, color=INK)
    axes.set_xlabel(label, fontsize=9)
    axes.xaxis.set_major_formatter(PercentFormatter(1.0, decimals=0))
    axes.grid(axis="y", color=LINES, linewidth=0.8)
