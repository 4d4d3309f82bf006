"""Lay out the overview: a column for each family, with the prompt, the record's target and the result.

With the scores of `evaluation/<stage>/tasks`, a last row gives the accuracy of each family's tasks.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from PIL import Image, ImageDraw

from nextscale.infra.families import SPECS
from nextscale.jobs.common.charts.sheets import _wrap, paste_framed
from nextscale.jobs.common.charts.style import (
    BLUE,
    GREEN,
    INK,
    LINES,
    MUTED,
    PAPER,
    RED,
    encode_picture,
    font,
)
from nextscale.model.inference.outputs import Written

_ROWS = (("curated record:", "prompt"), ("curated record:", "target"), ("trained model:", "result"))
_NOTE = (
    "The first record of each kind and the first seed, not a selection. Text is decoded greedily, and cut "
    "off if it is long. The model has {:,.1f} million parameters."
)

_CELL, _WIDTH, _PITCH, _SIDE, _MARGIN, _PAD = 128, 152, 166, 118, 16, 10
_TEXT_SIZE, _LINE_HEIGHT, _HEADER, _FOOTER = 13, 16, 46, 28
_LINES_ALONE, _LINES_WITH_IMAGE = 10, 6
_VERDICT_HEIGHT = 22
_VERDICTS = {True: ("\N{CHECK MARK} right", GREEN), False: ("\N{BALLOT X} wrong", RED)}
_RESULT_PAPER = "#eef4fb"


@dataclass(frozen=True)
class Column:
    """A family's record, split into a prompt and a target, and the model's result for that prompt."""

    family: str
    is_held_out: bool
    prompt: Written
    target: Written
    result: Written
    is_right: bool | None = None
    """The verdict on the result, or None if it was not checked."""
    scores: Sequence[Mapping[str, Any]] = ()
    """The scores of the family's tasks, as the manifest of `evaluation/<stage>/tasks` lists them."""


@dataclass(frozen=True)
class _Cell:
    """The last image of some parts, and their texts as wrapped lines."""

    image: Image.Image | None
    lines: Sequence[str]
    is_right: bool | None = None
    figures: Sequence[str] = ()
    """The texts that stand at the right end of the lines."""

    @property
    def height(self) -> int:
        verdict = 0 if self.is_right is None else _VERDICT_HEIGHT
        return verdict + (_CELL + 4 if self.image else 0) + _LINE_HEIGHT * len(self.lines)


def draw_overview(columns: Sequence[Column], parameters: int) -> bytes:
    """Encode the sheet with a column for each family. `parameters` is the size of the model."""
    titles = list(_ROWS)
    rows = [
        [_build_cell(one.prompt) for one in columns],
        [_build_cell(one.target) for one in columns],
        [_build_cell(one.result, one.is_right) for one in columns],
    ]
    if scores := [score for one in columns for score in one.scores]:
        titles.append((f"of {scores[0]['examples']:,} tests,\nbefore and after:", "accuracy"))
        rows.append([_build_score_cell(one.scores) for one in columns])
    heights = [max([3 * _LINE_HEIGHT, *(cell.height for cell in row)]) + 2 * _PAD for row in rows]
    left, note = _MARGIN + _SIDE, _NOTE.format(parameters / 1e6)
    width = max(left + _PITCH * len(columns), round(font(12).getlength(note)) + 2 * _MARGIN)
    sheet = Image.new("RGB", (width, _MARGIN + _HEADER + sum(heights) + _FOOTER), PAPER)
    pen, y = ImageDraw.Draw(sheet), _MARGIN + _HEADER
    for number, column in enumerate(columns):
        x = left + number * _PITCH
        pen.text((x, _MARGIN - 2), SPECS[column.family].title, INK, font(18))
        pen.text((x, _MARGIN + 22), "held out" if column.is_held_out else "not held out", MUTED, font(12))
    for (origin, name), row, height in zip(titles, rows, heights, strict=True):
        if name == "result":
            pen.rectangle((0, y, width, y + height), _RESULT_PAPER)
        pen.line((0, y, width, y), LINES)
        pen.text((_MARGIN, y + _PAD), origin, MUTED, font(_TEXT_SIZE))
        below = y + _PAD + _LINE_HEIGHT * len(origin.splitlines())
        pen.text((_MARGIN, below), name, BLUE if name == "result" else INK, font(18))
        for number, cell in enumerate(row):
            _draw_cell(sheet, cell, left + number * _PITCH, y + _PAD)
        y += height
    pen.text((_MARGIN, y + 7), note, MUTED, font(12))
    return encode_picture(sheet)


def _build_cell(parts: Written, is_right: bool | None = None) -> _Cell:
    images = [one for one in parts if not isinstance(one, str)]
    text = " / ".join(one.strip() for one in parts if isinstance(one, str) and one.strip())
    if len(images) > 1:
        text = f"(the last of {len(images)} images) {text}"
    elif not (images or text):
        text = "(nothing)"
    lines = _wrap(text, font(_TEXT_SIZE, text), _WIDTH, _LINES_WITH_IMAGE if images else _LINES_ALONE)
    return _Cell(images[-1] if images else None, lines, is_right)


def _build_score_cell(scores: Sequence[Mapping[str, Any]]) -> _Cell:
    figures = [f"{one['before']:.0%} \N{RIGHTWARDS ARROW} {one['after']:.0%}" for one in scores]
    return _Cell(None, [one["task"] for one in scores], figures=figures)


def _draw_cell(sheet: Image.Image, cell: _Cell, x: int, y: int) -> None:
    pen, face = ImageDraw.Draw(sheet), font(_TEXT_SIZE, "".join(cell.lines))
    if cell.is_right is not None:
        pen.text((x, y - 2), *_VERDICTS[cell.is_right], font(16))
        y += _VERDICT_HEIGHT
    if cell.image:
        # Small images are enlarged without smoothing, so that their pixels stay as the model made them.
        is_small = max(cell.image.size) < _CELL
        paste_framed(sheet, cell.image, x, y, _CELL, Image.Resampling.NEAREST if is_small else None)
        y += _CELL + 4
    for number, line in enumerate(cell.lines):
        pen.text((x, y + number * _LINE_HEIGHT), line, INK, face)
    for number, figure in enumerate(cell.figures):
        pen.text((x + _WIDTH, y + number * _LINE_HEIGHT + 1), figure, INK, font(12), anchor="ra")
