"""Lay out many images or texts on one sheet: curated images, reconstructions, samples and text excerpts."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache

from PIL import Image, ImageDraw, ImageFont, ImageOps

from nextscale.jobs.common.charts.style import (
    GREEN,
    INK,
    LINES,
    MAX_BYTES,
    MUTED,
    PAPER,
    RED,
    compress,
    encode_picture,
    font,
)

Images = Sequence[Image.Image]

_GAP = 8
_MARGIN = 14
_LABEL_SIZE = 12
_LINE_HEIGHT = 15
_TITLE_SIZE = 16
_TITLE_HEIGHT = 30
_SIDE_WIDTH = 150
_LONG_GRID = 10
_LEAST_CELL = 96
_MOST_CELL = 512
"""The maximum side of one cell in a preview's grid of images, in pixels. `_LEAST_CELL` is the minimum."""
_TEXT_WIDTH = 900
_TEXT_MARGIN = 18
_TEXT_LINE = 19


@dataclass(frozen=True)
class SampleRow:
    """One row of a sample sheet: a prompt, its images, and whether each is correct (None if not judged)."""

    prompt: str
    images: Images
    passed: Sequence[bool | None]


def contact_sheet(
    images: Sequence[Image.Image | None],
    labels: Sequence[str],
    columns: int = 6,
    cell: int = 128,
    title: str = "",
    label_lines: int = 3,
) -> bytes:
    """Lay out images in a grid with a label below each, and return the encoded image.

    An image that is None leaves its cell empty. Labels longer than `label_lines` lines are truncated.

    Raises:
        ValueError: the numbers of labels and images differ.
    """
    _check_equal("labels", len(labels), len(images))
    columns = max(1, min(columns, len(images)))
    fitted = [image and _fit_in_cell(image, cell) for image in images]
    rows = [slice(first, first + columns) for first in range(0, len(images), columns)]
    # Rows are as high as their tallest image and longest label.
    heights = [max(image.height if image else 0 for image in fitted[row]) for row in rows]
    lines = [max(_count_lines(label, cell, label_lines) for label in labels[row]) for row in rows]
    sheet, y = _new_sheet(
        columns * (cell + _GAP), sum(heights) + _LINE_HEIGHT * sum(lines) + 2 * _GAP * len(rows), title
    )
    for row, height, count in zip(rows, heights, lines, strict=True):
        for column, (image, label) in enumerate(zip(fitted[row], labels[row], strict=True)):
            x = _MARGIN + column * (cell + _GAP)
            if image:
                paste_framed(sheet, image, x, y + (height - cell) // 2, cell, None)
            _write(sheet, label, x, y + height + 3, cell, label_lines)
        y += height + _LINE_HEIGHT * count + 2 * _GAP
    return encode_picture(sheet)


def reconstruction_grid(originals: Images, reconstructions: Mapping[str, Images], title: str = "") -> bytes:
    """Encode a sheet of images above their reconstructions, as large as the file size limit allows."""
    pictures = [image for images in (originals, *reconstructions.values()) for image in images]
    return _encode_within_limit(
        lambda cell: reconstruction_sheet(originals, reconstructions, cell, title), pictures
    )


def reconstruction_sheet(
    originals: Images, reconstructions: Mapping[str, Images], cell: int | None = None, title: str = ""
) -> Image.Image:
    """Lay out the original images in the first row, and each method's reconstructions in a row below.

    Args:
        cell: the side of a cell in pixels. Smaller images keep their size. If it is omitted, all images do.

    Raises:
        ValueError: a row does not have one image per original.
    """
    rows = {"originals": originals, **reconstructions}
    for name, images in reconstructions.items():
        _check_equal(f"images in {name!r}", len(images), len(originals))
    cell = cell or _cell_size([image for images in rows.values() for image in images])
    pitch = cell + _GAP
    sheet, top = _new_sheet(_SIDE_WIDTH + len(originals) * pitch, len(rows) * pitch, title)
    for row, (name, images) in enumerate(rows.items()):
        y = top + row * pitch
        _write(sheet, name, _MARGIN, y + cell // 2 - _LINE_HEIGHT, _SIDE_WIDTH - _GAP, 2)
        for column, image in enumerate(images):
            paste_framed(sheet, image, _MARGIN + _SIDE_WIDTH + column * pitch, y, cell, None)
    return sheet


def sample_grid(rows: Sequence[SampleRow], title: str = "") -> bytes:
    """Encode a sheet with a row of generated images per prompt, as large as the file size limit allows."""
    pictures = [image for row in rows for image in row.images]
    return _encode_within_limit(lambda cell: sample_sheet(rows, cell, title), pictures)


def sample_sheet(rows: Sequence[SampleRow], cell: int | None = None, title: str = "") -> Image.Image:
    """Lay out a row per prompt, with its text, its number of correct images, and the images with pass marks.

    Args:
        cell: the side of a cell in pixels. Smaller images keep their size. If it is omitted, all images do.

    Raises:
        ValueError: a row does not have one mark per image.
    """
    for row in rows:
        _check_equal(f"marks of {row.prompt!r}", len(row.passed), len(row.images))
    cell = cell or _cell_size([image for row in rows for image in row.images])
    per_block = math.ceil(len(rows) / 2) if len(rows) > _LONG_GRID else max(1, len(rows))
    pitch = cell + _GAP
    block = _SIDE_WIDTH + max((len(row.images) for row in rows), default=1) * pitch + 2 * _GAP
    sheet, top = _new_sheet(block * math.ceil(len(rows) / per_block), per_block * pitch, title)
    for number, row in enumerate(rows):
        column, line = divmod(number, per_block)
        x, y = _MARGIN + column * block, top + line * pitch
        below = _write(sheet, row.prompt, x, y + 4, _SIDE_WIDTH - _GAP, 4)
        judged = [passed for passed in row.passed if passed is not None]
        if judged:
            _write(sheet, f"{sum(judged)} of {len(judged)} correct", x, below + 2, _SIDE_WIDTH, 1, MUTED)
        for place, (image, passed) in enumerate(zip(row.images, row.passed, strict=True)):
            left = x + _SIDE_WIDTH + place * pitch
            paste_framed(sheet, image, left, y, cell, None)
            if passed is not None:
                _mark(sheet, passed, left, y, cell)
    return sheet


def text_sheet(groups: Mapping[str, Sequence[tuple[str, str]]], title: str) -> bytes:
    """Render the beginnings of texts under their group headings, and return the encoded image.

    Args:
        groups: the (excerpt, detail) pairs of each group. Details are shown in small print. The heading
            `kept` is green, and all others are red.
    """
    lines = sum(1 + len(rows) for rows in groups.values())
    sheet = Image.new("RGB", (_TEXT_WIDTH, 3 * _TEXT_MARGIN + _TEXT_LINE * (lines + len(groups)) + 8), PAPER)
    pen = ImageDraw.Draw(sheet)
    pen.text((_TEXT_MARGIN, _TEXT_MARGIN - 6), title, INK, font(15))
    y = 2 * _TEXT_MARGIN + 4
    for name, rows in groups.items():
        pen.line((_TEXT_MARGIN, y, _TEXT_WIDTH - _TEXT_MARGIN, y), LINES)
        pen.text((_TEXT_MARGIN, y + 3), _join_lines(name), GREEN if name == "kept" else RED, font(13))
        y += _TEXT_LINE + 3
        for opening, detail in (map(_join_lines, row) for row in rows):
            room = _TEXT_WIDTH - 3 * _TEXT_MARGIN - pen.textlength(detail, font(11))
            pen.text((2 * _TEXT_MARGIN, y), _truncate(pen, opening, room), INK, font(12, opening))
            pen.text((_TEXT_WIDTH - _TEXT_MARGIN, y + 1), detail, MUTED, font(11), anchor="ra")
            y += _TEXT_LINE
        y += _TEXT_LINE - 3
    return encode_picture(sheet)


def _fit_in_cell(image: Image.Image, cell: int) -> Image.Image:
    """Scale an image to fit a square cell. A thin strip keeps one pixel, where Pillow would round to none."""
    if min(image.size) * cell < max(image.size):
        return image.resize((cell, 1) if image.width > image.height else (1, cell))
    return ImageOps.contain(image, (cell, cell))


def _join_lines(text: str) -> str:
    """Return a text as one line, with single spaces. Pillow cannot measure a text of several lines."""
    return " ".join(text.split())


def _cell_size(images: Images) -> int:
    """Return a cell's side in pixels that fits the largest image, and a few lines of text beside it."""
    return max(_LEAST_CELL, *(side for image in images for side in image.size), 0)


def _encode_within_limit(draw: Callable[[int], Image.Image], images: Images) -> bytes:
    """Render a sheet with ever smaller cells until it fits in `MAX_BYTES`, and return the encoded image.

    Unlike downscaling the finished sheet, this keeps its text readable.
    """
    cell = min(_cell_size(images), _MOST_CELL)
    while True:
        sheet = draw(cell)
        if cell == _LEAST_CELL:
            return encode_picture(sheet)
        data = compress(sheet)
        if len(data) <= MAX_BYTES:
            return data
        cell = max(_LEAST_CELL, int(0.9 * cell * math.sqrt(MAX_BYTES / len(data))))


def _check_equal(what: str, found: int, wanted: int) -> None:
    if found != wanted:
        raise ValueError(f"{found} {what} for {wanted} images")


def _new_sheet(width: int, height: int, title: str) -> tuple[Image.Image, int]:
    """Create an empty, titled sheet for content of this size, and return it with the content's top y."""
    top = _MARGIN + (_TITLE_HEIGHT if title else 0)
    heading = font(_TITLE_SIZE)
    width = max(width, math.ceil(heading.getlength(title)))
    sheet = Image.new("RGB", (width - _GAP + 2 * _MARGIN, top + height - _GAP + _MARGIN), PAPER)
    if title:
        ImageDraw.Draw(sheet).text((_MARGIN, _MARGIN - 3), title, INK, heading)
    return sheet, top


def paste_framed(
    sheet: Image.Image, picture: Image.Image, x: int, y: int, cell: int, resampling: Image.Resampling | None
) -> None:
    """Paste an image centred in a square cell of a sheet, scaled to fit, with a thin frame.

    If `resampling` is None, the image is only ever scaled down.
    """
    scale = cell / max(cell if resampling is None else 0, *picture.size)
    size = (max(1, round(picture.width * scale)), max(1, round(picture.height * scale)))
    left, top = x + (cell - size[0]) // 2, y + (cell - size[1]) // 2
    sheet.paste(picture.convert("RGB").resize(size, resampling), (left, top))
    ImageDraw.Draw(sheet).rectangle((left - 1, top - 1, left + size[0], top + size[1]), outline=LINES)


def _mark(sheet: Image.Image, passed: bool, x: int, y: int, cell: int) -> None:
    """Mark a cell as passed or failed with a coloured frame, and a tick or cross for colour-blind readers."""
    pen = ImageDraw.Draw(sheet)
    color = GREEN if passed else RED
    pen.rectangle((x - 2, y - 2, x + cell + 1, y + cell + 1), outline=color, width=2)
    corner = (x + cell - 13, y + cell - 13, x + cell + 1, y + cell + 1)
    pen.rectangle(corner, fill=color)
    middle = ((corner[0] + corner[2]) / 2, (corner[1] + corner[3]) / 2)
    pen.text(middle, "\N{CHECK MARK}" if passed else "\N{BALLOT X}", PAPER, font(11), anchor="mm")


def _write(sheet: Image.Image, text: str, x: int, y: int, width: int, lines: int, color: str = INK) -> int:
    """Write text onto a sheet, wrapped to at most `lines` lines of this width, and return the y below it."""
    pen, face = ImageDraw.Draw(sheet), font(_LABEL_SIZE, text)
    for line in _wrap(text, face, width, lines):
        pen.text((x, y), line, color, face)
        y += _LINE_HEIGHT
    return y


def _count_lines(label: str, width: int, most: int) -> int:
    return len(_wrap(label, font(_LABEL_SIZE, label), width, most))


@lru_cache(maxsize=1024)
def _wrap(text: str, face: ImageFont.FreeTypeFont, width: int, lines: int) -> Sequence[str]:
    """Break text into lines that fit, at spaces if possible; text that is cut off ends in an ellipsis."""
    wrapped: list[str] = []
    rest = _join_lines(text)
    while rest and len(wrapped) < lines:
        end = min(len(rest), width)  # No character is narrower than a pixel.
        # Bisection is safe only for ASCII: in scripts that join letters, one more letter can make a line
        # shorter.
        if rest.isascii():
            beginnings = [rest[: n + 1] for n in range(end)]
            end = max(1, bisect_right(beginnings, float(width), key=face.getlength))
        while end > 1 and face.getlength(rest[:end]) > width:
            end -= 1
        if end < len(rest) and " " in rest[: end + 1]:
            end = rest.rindex(" ", 0, end + 1)
        wrapped.append(rest[:end])
        rest = rest[end:].lstrip()
    if rest:
        wrapped[-1] = _shorten(f"{wrapped[-1]} …", face, width)
    return wrapped


def _shorten(line: str, face: ImageFont.FreeTypeFont, width: int) -> str:
    if face.getlength(line) <= width:
        return line
    end = len(line)
    while end > 1 and face.getlength(line[:end].rstrip(" …") + "…") > width:
        end -= 1
    return line[:end].rstrip(" …") + "…"


def _truncate(pen: ImageDraw.ImageDraw, text: str, room: float) -> str:
    """Truncate a text with an ellipsis so that it fits in `room` pixels."""
    face = font(12, text)
    if pen.textlength(text, face) <= room:
        return text
    while text and pen.textlength(f"{text} …", face) > room:
        text = text[:-4]
    return f"{text.rstrip()} …"
