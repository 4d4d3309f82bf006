"""Draw sheets of edits as strips (before, instruction, after), and bar charts of the edits' tasks."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from PIL import Image, ImageDraw

from nextscale.jobs.common.charts.sheets import paste_framed
from nextscale.jobs.common.charts.style import (
    BLUE,
    INK,
    LINES,
    MUTED,
    ORANGE,
    PAPER,
    dress,
    encode_figure,
    encode_picture,
    font,
    new_figure,
)

_COLUMNS, _CELL = 2, 96
_MARGIN, _GAP, _COLUMN_GAP = 14, 10, 26
_TITLE_SIZE, _TITLE_HEIGHT = 16, 30
_TEXT_SIZE, _LINE_HEIGHT, _TEXT_WIDTH, _TEXT_COLUMNS = 12, 15, 152, 21
_NOTE_SIZE, _NOTE_LINES, _NOTE_COLUMNS = 11, 2, 56


@dataclass(frozen=True)
class EditStrip:
    """One edit to display: the images before and after, the instruction, and a note to show below them."""

    before: Image.Image
    instruction: str
    after: Image.Image
    note: str = ""


def edit_strips(strips: Sequence[EditStrip], title: str = "") -> bytes:
    """Draw a sheet that shows each edit's images, instruction and note, and return it as an encoded image."""
    columns = max(1, min(_COLUMNS, len(strips)))
    rows = math.ceil(len(strips) / columns)
    width = 2 * _CELL + _TEXT_WIDTH + 2 * _GAP
    height = _CELL + _GAP + (_NOTE_LINES * _LINE_HEIGHT if any(strip.note for strip in strips) else 0)
    top = _MARGIN + (_TITLE_HEIGHT if title else 0)
    heading = font(_TITLE_SIZE)
    content = max(columns * (width + _COLUMN_GAP) - _COLUMN_GAP, math.ceil(heading.getlength(title)))
    sheet = Image.new("RGB", (2 * _MARGIN + content, top + rows * height + _MARGIN), PAPER)
    pen = ImageDraw.Draw(sheet)
    if title:
        pen.text((_MARGIN, _MARGIN - 3), title, INK, heading)
    for number, strip in enumerate(strips):
        row, column = divmod(number, columns)
        x, y = _MARGIN + column * (width + _COLUMN_GAP), top + row * height
        words = x + _CELL + _GAP
        after = words + _TEXT_WIDTH + _GAP
        for picture, left in ((strip.before, x), (strip.after, after)):
            paste_framed(sheet, picture, left, y, _CELL, Image.Resampling.BICUBIC)
        for place, line in enumerate(_wrap(strip.instruction, _TEXT_COLUMNS, (_CELL - 14) // _LINE_HEIGHT)):
            pen.text((words, y + place * _LINE_HEIGHT), line, INK, font(_TEXT_SIZE, line))
        tip, arrow = after - _GAP, y + _CELL - 7
        pen.line((words, arrow, tip - 2, arrow), BLUE, 2)
        pen.polygon([(tip - 8, arrow - 5), (tip, arrow), (tip - 8, arrow + 5)], BLUE)
        for place, line in enumerate(_wrap(strip.note, _NOTE_COLUMNS, _NOTE_LINES)):
            pen.text((x, y + _CELL + 3 + place * (_LINE_HEIGHT - 2)), line, MUTED, font(_NOTE_SIZE))
    return encode_picture(sheet)


def _wrap(text: str, columns: int, lines: int) -> list[str]:
    return textwrap.wrap(" ".join(text.split()), columns, max_lines=lines, placeholder=" …")


_WIDTH, _BAR = 7.6, 0.36
_NO_COLOUR = "#c3cad3"


def task_bars(
    before: Mapping[str, int], after: Mapping[str, int], target: Mapping[str, float], title: str
) -> bytes:
    """Draw a bar chart of each task's fraction before and after mixing, with a mark at its target.

    Args:
        before: the number of edits of each task.
        after: the number of kept edits of each task.
        target: the target fractions, which sum to 1.
        title: the chart's title.
    """
    from matplotlib.ticker import PercentFormatter

    tasks = sorted(before, key=lambda task: (-before[task], task))
    figure = new_figure(_WIDTH, 1.4 + 0.42 * max(1, len(tasks)))
    axes = figure.add_subplot()
    for counts, offset, color, name in (
        (before, -_BAR / 2, _NO_COLOUR, "before"),
        (after, _BAR / 2, BLUE, "after"),
    ):
        total = max(1, sum(counts.values()))
        shares = [counts.get(task, 0) / total for task in tasks]
        bars = axes.barh([row + offset for row in range(len(tasks))], shares, _BAR, color=color, label=name)
        numbers = [f"{counts.get(task, 0):,}" for task in tasks]
        color = INK if name == "after" else MUTED
        box = {"facecolor": PAPER, "edgecolor": "none", "pad": 0.6}
        axes.bar_label(bars, numbers, padding=6, fontsize=8, color=color, bbox=box, zorder=4)
    levels = [target.get(task, 0.0) for task in tasks]
    axes.scatter(
        levels, range(len(tasks)), marker="|", s=520, linewidths=2.2, color=ORANGE, zorder=3, label="target"
    )
    axes.set_yticks(range(len(tasks)), tasks)
    axes.set_ylim(max(1, len(tasks)) - 0.4, -0.6)
    dress(axes, title)
    axes.set_xlabel("share of edits; labels are counts", fontsize=9)
    axes.xaxis.set_major_formatter(PercentFormatter(1.0))
    axes.margins(x=0.1)
    axes.grid(axis="x", color=LINES, linewidth=0.8)
    figure.legend(loc="outside lower right", ncols=3, frameon=False, fontsize=9, labelcolor=INK)
    return encode_figure(figure)
