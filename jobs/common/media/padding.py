"""Find the bars that pad an image, as img2dataset adds them to make a square, or a video player to a still.

img2dataset scales the longer side to the square's, centres the image, and fills the rest with white. If the
original size is known, it gives the position of the bars, and the pixels only have to confirm that they are
white. Otherwise the pixels must show all of the following, so that a plain background or a clear sky is not
mistaken for padding:

- two opposite bars of the same colour and thickness, without writing;
- between the bars, a rectangle with straight edges and sharp corners that reaches the other two sides;
- in the rectangle, the many tones of a photo.

Shapes: N lines (rows or columns) parallel to the bars, L pixels of a line.
"""

from __future__ import annotations

import json
from typing import Any

import numpy as np
import numpy.typing as npt
from PIL import Image

Box = tuple[int, int, int, int]
"""A rectangle in an image as left, top, right and bottom pixels. Right and bottom are exclusive."""

Levels = npt.NDArray[np.int16]

_MIN_SIDE = 64
"""The side in pixels below which an image has too little detail to tell bars from a background."""

_MIN_THICKNESS = 2
"""The minimum thickness in pixels of bars that are found without the original size."""

_NOISE = 4
"""The largest difference (0..255) from a bar's colour that compression causes away from the bar's edge."""

_BLOCK = 16
"""The number of lines before a bar's edge that may show ringing, because they share a JPEG block with it."""

_MAX_RINGING, _MAX_MEAN_RINGING = 96, 10.0
"""The largest difference in luminance (0..255) that ringing causes in a pixel, and on average in a line."""

_MAX_BLEED = 32.0
"""The largest mean difference in luminance of a bar's last line, which a saturated neighbour tints."""

_MIN_STEP = 3.0
"""The minimum factor by which the content's first line differs more from a bar than the bar's last lines."""

_CLEAR_EDGE, _FAINT_EDGE, _SIDES = 0.9, 0.3, 0.6
"""The minimum fractions of the content's outermost lines that must differ from the bars.

`_CLEAR_EDGE` applies to the edge along one bar, and `_FAINT_EDGE` to the opposite edge, where an overexposed
sky may merge with the bar. `_SIDES` applies to the two sides that have no bar.
"""

_REDUCED_EDGE = 0.75
"""The value of `_CLEAR_EDGE` for a reduced image, with a margin."""

_MIN_TONES = 24
"""The minimum number of luminance levels that it takes to cover 90% of a photo. Drawings need fewer."""


def read_original_size(metadata: str | None) -> tuple[float, float] | None:
    """Return the width and height before resizing from a record's JSON metadata, or None if it has none."""
    if not metadata or "original_width" not in metadata:
        return None
    values: dict[str, Any] = json.loads(metadata)
    try:
        width, height = float(values["original_width"]), float(values["original_height"])
    except KeyError, TypeError, ValueError, OverflowError:
        return None
    return (width, height) if all(1 <= side < 2**31 for side in (width, height)) else None


def may_be_padded(image: Image.Image, original_size: tuple[float, float] | None) -> bool:
    """Return whether `find_unpadded_box` could find padding. A reduced copy of the RGB image is enough."""
    width, height = image.size
    if original_size is not None and width == height:
        return original_size[0] != original_size[1]
    rows = [(0, y, width, y + 1) for y in (0, height - 1)]
    columns = [(x, 0, x + 1, height) for x in (0, width - 1)]
    return any(
        np.concatenate([np.asarray(image.crop(line)).reshape(-1, 3) for line in lines])
        .dot([0.299, 0.587, 0.114])
        .std()
        <= _MAX_MEAN_RINGING
        for lines in (rows, columns)
    )


def has_straight_edge(image: Image.Image) -> bool:
    """Return whether a reduced RGB image has a line near a plain side along which nearly all pixels change.

    A bar that `find_unpadded_box` detects by its pixels ends in such a line. A dark or white background
    often does not, and such a photo then needs no second decoding.
    """
    rows_nl = np.asarray(image.convert("L"), np.int16)
    for lines_nl in (rows_nl, rows_nl[::-1], rows_nl.T, rows_nl.T[::-1]):
        if lines_nl[[0, -1]].std() > _MAX_MEAN_RINGING + 1:
            continue
        begins = int(np.argmax(np.abs(lines_nl - lines_nl[0]).mean(axis=1) > _NOISE / 2))
        # Reducing smears the edge over two lines, and ringing may begin a block before it.
        near_nl = lines_nl[max(0, begins - 3) : begins + _BLOCK // 2 + 3]
        if (np.abs(near_nl[2:] - near_nl[:-2]) >= _NOISE - 1).mean(axis=1).max(initial=0) >= _REDUCED_EDGE:
            return True
    return False


def find_unpadded_box(
    image: Image.Image, original_size: tuple[float, float] | None, is_lossy: bool
) -> Box | None:
    """Return the box between the bars on two opposite sides of an RGB image, or None if it has none.

    Args:
        image: the image at its full resolution.
        original_size: the width and height before resizing and padding, if they are known.
        is_lossy: whether the file's compression has blended the bars' colour into the adjacent line of the
            content, as JPEG does. That line is then left out of the box.
    """
    if not may_be_padded(image, original_size):
        return None
    side, rows_nl = image.width, np.asarray(image.convert("L"), np.int16)
    span: tuple[int, int] | None = None
    is_wide = True
    if original_size is not None and image.width == image.height:
        is_wide = original_size[0] > original_size[1]
        length = max(1, round(min(original_size) * (side / max(original_size))))
        span = _confirm_white_bars(rows_nl if is_wide else rows_nl.T, length)
    if span is None and min(image.size) >= _MIN_SIDE:
        rows = _detect_bars(rows_nl)
        span, is_wide = rows or _detect_bars(rows_nl.T), rows is not None
    if span is None:
        return None
    margin = int(is_lossy and span[1] - span[0] > _BLOCK)
    start, end = span[0] + margin, span[1] - margin
    return (0, start, side, end) if is_wide else (start, 0, end, image.height)


def _confirm_white_bars(lines_nl: Levels, length: int) -> tuple[int, int] | None:
    """Return the start and end of the `length` central lines if all other lines are white, or else None.

    The original size alone is not enough, because img2dataset also records it for images that it crops.
    """
    start = (len(lines_nl) - length) // 2
    end, differences_nl = start + length, 255 - lines_nl
    if length == len(lines_nl) or not (
        _is_bar(differences_nl[:start]) and _is_bar(differences_nl[end:][::-1])
    ):
        return None
    return start, end


def _detect_bars(lines_nl: Levels) -> tuple[int, int] | None:
    """Return the start and end of the lines of a photo that lies between two plain bars, or else None."""
    differences_nl = np.abs(lines_nl - np.int16(np.median(lines_nl[[0, -1]])))
    first, last = _find_edge(differences_nl), _find_edge(differences_nl[::-1])
    if min(first, last) < _MIN_THICKNESS or abs(first - last) > 1:
        return None
    content_nl = differences_nl[first:-last]
    if len(content_nl) < _BLOCK:
        return None
    # The second lines are tested, because resizing may have blended the first lines with the bars.
    edges_2l, sides_n2 = content_nl[[1, -2]] > _NOISE, content_nl[:, [0, -1]] > _NOISE
    faint, clear = sorted(edges_2l.mean(axis=1))
    corners = edges_2l[:, [0, -1]].sum()
    if clear < _CLEAR_EDGE or faint < _FAINT_EDGE or sides_n2.mean() < _SIDES or corners < 2:
        return None
    return (first, len(lines_nl) - last) if _count_tones(lines_nl[first:-last]) >= _MIN_TONES else None


def _find_edge(differences_nl: Levels) -> int:
    """Return the thickness of the bar at the start of the lines, or 0 if no bar ends in a sharp edge.

    `differences_nl` is each pixel's absolute difference from the bar's luminance.
    """
    mean_n = differences_nl[: len(differences_nl) // 2].mean(axis=1)
    begins = int(np.argmax(mean_n > _NOISE / 4))
    near_n = mean_n[begins : begins + _BLOCK + 1]
    for edge in range(max(1, begins), begins + len(near_n) - 1):
        ringing = max(mean_n[max(0, edge - _BLOCK) : edge].max(), 1.0)
        is_step = mean_n[edge] >= max(
            _MIN_STEP * ringing, mean_n[edge : edge + 3].max() / 2, near_n.max() / 8
        )
        if is_step and _is_bar(differences_nl[:edge]):
            return edge
    return 0


def _is_bar(differences_nl: Levels) -> bool:
    """Return whether lines, from an image's side inwards, are plain apart from ringing near their end."""
    outer_nl, inner_nl = differences_nl[:-_BLOCK], differences_nl[-_BLOCK:]
    return bool(
        outer_nl.max(initial=0) <= _NOISE
        and inner_nl.max(initial=0) <= _MAX_RINGING
        and inner_nl[:-1].mean(axis=1).max(initial=0) <= _MAX_MEAN_RINGING
        and inner_nl[-1:].mean(axis=1).max(initial=0) <= _MAX_BLEED
    )


def _count_tones(levels_nl: Levels) -> int:
    """Count the most frequent luminance levels that together cover 90% of the pixels."""
    counts = np.sort(np.bincount(levels_nl.ravel()))[::-1]
    return int(np.searchsorted(counts.cumsum(), 0.9 * levels_nl.size)) + 1
