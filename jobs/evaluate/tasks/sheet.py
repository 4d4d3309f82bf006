"""Draw the image of `evaluation/<stage>/tasks`: a row for each task, with its accuracy and first tests."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from PIL import Image, ImageDraw

from nextscale.jobs.common.charts.sheets import _mark, _wrap, paste_framed
from nextscale.jobs.common.charts.style import BLUE, INK, LINES, MUTED, PAPER, encode_picture, font
from nextscale.jobs.sample_data.scenes.checks import Parts, join_texts, list_images

SHOWN_TESTS = 3

_CELL, _GAP, _TEST_GAP, _MARGIN, _SIDE = 96, 8, 28, 16, 190
_TEXT_SIZE, _LINE_HEIGHT = 13, 16
_TEST_WIDTH = 3 * _CELL + 2 * _GAP
_WIDTH = _SIDE + SHOWN_TESTS * (_TEST_WIDTH + _TEST_GAP) - _TEST_GAP + _MARGIN
_ROW_HEIGHT, _HEADER, _FOOTER = _CELL + 2 * _LINE_HEIGHT + 20, 34, 32
_COLUMNS = ("input", "before", "after")


@dataclass(frozen=True)
class ShownTest:
    """A test's request, and the result and verdict of the initial and of the trained model."""

    request: Parts
    results: Sequence[tuple[Parts, bool]]


def draw_row(task: str, score: Mapping[str, Any], tests: Sequence[ShownTest]) -> Image.Image:
    """Draw one task's row. `score` is the task's entry in the manifest."""
    row = Image.new("RGB", (_WIDTH, _ROW_HEIGHT), PAPER)
    pen = ImageDraw.Draw(row)
    pen.line((0, 0, _WIDTH, 0), LINES)
    pen.text((_MARGIN, 12), task, INK, font(18))
    pen.text(
        (_MARGIN, 40), f"{score['before']:.0%} \N{RIGHTWARDS ARROW} {score['after']:.0%}", BLUE, font(24)
    )
    if "chance" in score:
        pen.text((_MARGIN, 78), f"chance: {score['chance']:.0%}", MUTED, font(_TEXT_SIZE))
        pen.text((_MARGIN, 96), f"wrong input: {score['control']:.0%}", MUTED, font(_TEXT_SIZE))
    for number, test in enumerate(tests):
        _draw_test(row, test, _locate_cell(number, 0), 12)
    return row


def stack_rows(rows: Sequence[Image.Image], examples: int, parameters: int) -> bytes:
    """Encode the sheet with these rows. Each task has `examples` tests, and the model has `parameters`."""
    sheet = Image.new("RGB", (_WIDTH, _HEADER + _ROW_HEIGHT * len(rows) + _FOOTER), PAPER)
    pen = ImageDraw.Draw(sheet)
    pen.text((_MARGIN, 10), f"accuracy on {examples:,} tests", MUTED, font(_TEXT_SIZE))
    for test in range(min(examples, SHOWN_TESTS)):
        for column, name in enumerate(_COLUMNS):
            pen.text((_locate_cell(test, column), 10), name, MUTED, font(_TEXT_SIZE))
    for number, row in enumerate(rows):
        sheet.paste(row, (0, _HEADER + number * _ROW_HEIGHT))
    note = "The first tests of each task, not a selection, before and after training. "
    note += f"The model has {parameters / 1e6:,.1f} million parameters."
    pen.text((_MARGIN, sheet.height - _FOOTER + 6), note, MUTED, font(12))
    return encode_picture(sheet)


def _locate_cell(test: int, column: int) -> int:
    return _SIDE + test * (_TEST_WIDTH + _TEST_GAP) + column * (_CELL + _GAP)


def _draw_test(row: Image.Image, test: ShownTest, x: int, y: int) -> None:
    _draw_cell(row, test.request, x, y)
    if list_images(test.request) and isinstance(text := test.request[-1], str):
        _write_lines(row, text, x, y + _CELL + 4, _TEST_WIDTH, 2)
    for column, (result, is_right) in enumerate(test.results, 1):
        left = x + column * (_CELL + _GAP)
        _draw_cell(row, result, left, y)
        _mark(row, is_right, left, y, _CELL)


def _draw_cell(row: Image.Image, parts: Parts, x: int, y: int) -> None:
    """Draw the last image of some parts, or their text if they have no image."""
    if images := list_images(parts):
        # Without smoothing, the pixels stay as the model made them.
        paste_framed(row, images[-1], x, y, _CELL, Image.Resampling.NEAREST)
    else:
        _write_lines(row, join_texts(parts), x + 3, y + 2, _CELL - 6, _CELL // _LINE_HEIGHT - 1)


def _write_lines(row: Image.Image, text: str, x: int, y: int, width: int, lines: int) -> None:
    text = "".join(filter(str.isprintable, text))  # An untrained model writes control characters.
    face = font(_TEXT_SIZE, text)
    for number, line in enumerate(_wrap(text, face, width, lines)):
        ImageDraw.Draw(row).text((x, y + number * _LINE_HEIGHT), line, INK, face)
