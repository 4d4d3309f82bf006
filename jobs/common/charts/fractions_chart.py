"""Plot the fractions of groups and of their members, as in the paper's Figures 14 and 15."""

from __future__ import annotations

import math
from collections.abc import Mapping

from matplotlib.axes import Axes
from matplotlib.colors import to_rgb
from matplotlib.patches import Patch, Wedge
from matplotlib.ticker import PercentFormatter

from nextscale.jobs.common.charts.bars import _WIDTH, _name_rows
from nextscale.jobs.common.charts.style import (
    BLUE,
    GREEN,
    INK,
    LINES,
    MUTED,
    ORANGE,
    PAPER,
    RED,
    dress,
    encode_figure,
    new_figure,
)

Groups = Mapping[str, Mapping[str, int]]
"""The counts for a two-level chart, keyed by group name and then by the name of a member of that group.

A group without members has its count under the empty name.
"""

_COLOURS = (BLUE, ORANGE, GREEN, RED, "#7d5ba6", "#2a9bb0", "#a1764a", "#d070a0", "#8a9a2f", "#44506b", MUTED)
_HOLE, _MIDDLE, _EDGE = 0.26, 0.74, 1.0
"""The radii of the ring chart's central hole, inner ring and outer ring."""
_LEAST_LABELLED, _LEAST_INSIDE = 0.008, 0.02
"""The smallest fractions of a ring chart's total at which a member, and a group, get a label.

A member's label is outside the rings, and a group's is inside the inner ring.
"""
_MAX_NAME, _MAX_INSIDE = 22, 10
_LEGEND_LETTERS, _SWATCH_LETTERS = 96, 9
"""The width of the legend, and of one colour swatch with its margins, in characters."""


def ring_chart(groups: Groups, title: str, unit: str) -> bytes:
    """Plot a sunburst chart, with groups in the inner ring and their members outside, and return its bytes.

    Groups run clockwise from the largest, and the legend shows the fraction of each. If there are more groups
    than colours, the smallest are merged.
    """
    shown = _sort_by_count(groups)
    if len(shown) > len(_COLOURS):
        names = list(shown)
        kept, merged = names[: len(_COLOURS) - 1], names[len(_COLOURS) - 1 :]
        rest = {name: sum(shown[name].values()) for name in merged}
        shown = {name: shown[name] for name in kept} | {f"{len(rest)} more": rest}
    total = sum(sum(members.values()) for members in shown.values())
    figure = new_figure(_WIDTH, 8)
    axes = figure.add_subplot(aspect="equal", xlim=(-1.75, 1.75), ylim=(-1.6, 1.6))
    start, legend = 0.0, []
    for (name, members), colour in zip(shown.items(), _COLOURS, strict=False):
        share = sum(members.values()) / total
        _wedge(axes, start, share, _HOLE, _MIDDLE, to_rgb(colour))
        if share >= _LEAST_INSIDE:
            fits = share >= 3 * _LEAST_INSIDE and len(name) <= _MAX_INSIDE
            text = f"{name}\n{_percent(share)}" if fits else _percent(share)
            _label(axes, start + share / 2, (_HOLE + _MIDDLE) / 2, text, inside=True)
        legend.append(Patch(color=colour, label=f"{_shorten_name(name)} {_percent(share)}"))
        for number, (member, count) in enumerate(members.items()):
            red, green, blue = (1 - (1 - one) * (0.45 if number % 2 else 0.65) for one in to_rgb(colour))
            part = count / total
            _wedge(axes, start, part, _MIDDLE, _EDGE, (red, green, blue))
            if part >= _LEAST_LABELLED:
                _label(
                    axes, start + part / 2, _EDGE + 0.04, f"{_shorten_name(member or name)} {_percent(part)}"
                )
            start += part
    axes.text(0, 0, f"{total:,}\n{unit}", ha="center", va="center", fontsize=9, color=INK)
    dress(axes, title)
    axes.set_axis_off()
    _legend(axes, legend)
    return encode_figure(figure)


def grouped_bars(groups: Groups, title: str, unit: str) -> bytes:
    """Plot each member's fraction as a bar in its group's colour, and return the image's bytes.

    The legend shows the fraction of each group.
    """
    shown = _sort_by_count(groups)
    total = sum(sum(members.values()) for members in shown.values())
    names = [member or name for name, members in shown.items() for member in members]
    figure = new_figure(_WIDTH, 1.6 + 0.3 * len(names))
    axes = figure.add_subplot()
    row, legend = 0, []
    for number, (name, members) in enumerate(shown.items()):
        colour, counts = _COLOURS[number % len(_COLOURS)], list(members.values())
        bars = axes.barh(range(row, row + len(counts)), [n / total for n in counts], 0.64, color=colour)
        row += len(counts)
        labels = [f"{_percent(count / total)} ({count:,})" for count in counts]
        axes.bar_label(bars, labels, padding=5, fontsize=9, color=INK)
        legend.append(Patch(color=colour, label=f"{_shorten_name(name)} {_percent(sum(counts) / total)}"))
    _name_rows(axes, names)
    dress(axes, title)
    axes.set_xlabel(f"share of {total:,} {unit}", fontsize=9)
    axes.xaxis.set_major_formatter(PercentFormatter(1.0))
    axes.margins(x=0.25)
    axes.grid(axis="x", color=LINES, linewidth=0.8)
    if names != list(shown):
        _legend(axes, legend)
    return encode_figure(figure)


def _sort_by_count(groups: Groups) -> dict[str, dict[str, int]]:
    """Sort the groups and their members by descending count, and remove those with a count of zero."""
    found = {
        name: {member: count for member, count in sorted(members.items(), key=_largest_first) if count}
        for name, members in groups.items()
    }
    sums = {name: sum(members.values()) for name, members in found.items() if members}
    return {name: found[name] for name, _ in sorted(sums.items(), key=_largest_first)}


def _largest_first(item: tuple[str, int]) -> tuple[int, str]:
    return -item[1], item[0]


def _wedge(
    axes: Axes, start: float, share: float, inner: float, outer: float, colour: tuple[float, float, float]
) -> None:
    """Add a ring segment. `start` and `share` are fractions of a full circle, clockwise from the top."""
    angles = 90 - 360 * (start + share), 90 - 360 * start
    axes.add_patch(Wedge((0, 0), outer, *angles, width=outer - inner, facecolor=colour, edgecolor=PAPER))


def _label(axes: Axes, at: float, radius: float, text: str, inside: bool = False) -> None:
    """Write a label along the radius at the fraction `at` of the circle, never upside down."""
    degrees, is_left = 90 - 360 * at, at > 0.5
    axes.text(
        radius * math.cos(math.radians(degrees)),
        radius * math.sin(math.radians(degrees)),
        text,
        rotation=degrees + 180 * is_left,
        rotation_mode="anchor",
        ha="center" if inside else "right" if is_left else "left",
        va="center",
        fontsize=8,
        color=PAPER if inside else INK,
        parse_math=False,
    )


def _legend(axes: Axes, entries: list[Patch]) -> None:
    widest = _SWATCH_LETTERS + max(len(str(entry.get_label())) for entry in entries)
    columns = min(len(entries), _LEGEND_LETTERS // widest)
    legend = axes.figure.legend(
        handles=entries, loc="outside lower center", ncols=columns, frameon=False, fontsize=9, labelcolor=INK
    )
    for text in legend.get_texts():
        text.set_parse_math(False)


def _shorten_name(name: str) -> str:
    return name if len(name) <= _MAX_NAME else name[: _MAX_NAME - 1] + "…"


def _percent(share: float) -> str:
    return f"{share:.0%}" if share >= 0.1 else f"{share:.1%}"
