"""Detect borders and bands along the sides of an image, such as letterboxes, caption bars and watermarks.

A *band* has one colour except for any writing on it, covers at most a third of the image, and ends in a
straight edge. Just outside the edge nearly all pixels have the band's colour, just inside few do, and pixels
change strongly along most of the edge. This excludes a fading sky, which has several colours, and the
background of a drawing or a page of text, which continues inside. A straight horizon under a sky of a single
colour can still be mistaken for a band. Writing over the content itself is not detected.

The plain background of an object is neither a band nor a border. Bands and borders surround a rectangle with
sharp corners. If they surround it on all sides, they are equally thick or preserve its aspect ratio.

Shapes: H W pixels, N rows at which a band may end.
"""

from __future__ import annotations

from typing import Any

import cv2
import numpy as np
import numpy.typing as npt

TOLERANCE = 16
"""The largest channel difference (0..255) at which a pixel matches the colour of a letterbox or caption bar.

The tolerance is needed because JPEG blurs writing into the background.
"""

LEAST_STEP = 32
"""The minimum change of a pixel's value (0..255) between a letterbox or caption bar and the content."""

LEAST_SIDE = 12
THINNEST = 3
"""The minimum thickness of a letterbox or caption bar, in pixels. Scaling smears thinner bars."""

WRITING, EDGE = 0.05, 0.9
"""The minimum fractions of a row that must have the bar's colour, in a letterbox or caption bar.

`WRITING` applies to every row, and is low to allow for text. `EDGE` must be reached by one of the bar's last
two rows before the content.
"""

CHANGE = 0.65
"""The minimum fraction of a row that must change colour where a letterbox or caption bar meets the content.
"""

INSIDE, CONTENT = 0.35, 0.4
"""The maximum fractions of the content next to a letterbox or caption bar that may have the bar's colour.

`INSIDE` applies to the first rows of the content, and `CONTENT` to the following quarter of the image.
"""

BORDER_TOLERANCE = 8
"""The largest channel difference (0..255) between a border's pixels and the colour of its corner."""

_RIPPLES = 0.1
"""The fraction of a border's row or column that may differ from the border's colour, due to JPEG artefacts.
"""

_OUTLINE = 0.2
"""The maximum fraction of background-coloured pixels along the sides of a framed rectangle."""

_SPECK, _MIN_SUBJECT_PIXELS = 0.06, 0.047
"""The area fractions below which the content is a mere speck, so that the image is nearly empty.

`_SPECK` applies to the content's bounding box, and `_MIN_SUBJECT_PIXELS` to its pixels. They match what the
recipes for the shapes dataset reject, with `max_border: 0.94` and `min_entropy: 0.27`.
"""

_UNEVEN, _LARGE = 1.3, 0.55
"""The thresholds that tell a rectangular object from a framed image.

A rectangle is an object if its margins differ by more than the factor `_UNEVEN` and it spans at least the
fraction `_LARGE` of a side.
"""

Pixels = npt.NDArray[np.uint8]
Floats = npt.NDArray[np.float64]
Mask = npt.NDArray[np.bool_]
Box = tuple[slice, slice]


def frame_share(pixels_hwc: Pixels) -> float:
    """Return the fraction of an RGB image's area that is covered by single-colour bands along its sides."""
    height, width = pixels_hwc.shape[:2]
    top, bottom = _bands(np.ascontiguousarray(pixels_hwc))
    left, right = _bands(np.asarray(cv2.transpose(pixels_hwc), np.uint8))
    if not (top or bottom or left or right):
        return 0.0
    outermost = {top: pixels_hwc[0], bottom: pixels_hwc[-1], left: pixels_hwc[:, 0], right: pixels_hwc[:, -1]}
    plain_hw = _background_mask(pixels_hwc, np.median(outermost[max(outermost)], axis=0))
    # Where the content is nearly as dark as its frame, only some sides have an edge.
    box = _content_box(plain_hw, top, height - bottom, left, width - right)
    inside = (height - top - bottom) * (width - left - right)
    is_bar = plain_hw[box].size == inside and sum(map(bool, (top, bottom, left, right))) == 1
    return 1 - inside / (height * width) if is_bar or _is_framed(plain_hw, box) else 0.0


def border_share(pixels_hwc: Pixels) -> float:
    """Return the fraction of an RGB image's area covered by a border in the colour of its top left corner."""
    plain_hw = _background_mask(pixels_hwc, pixels_hwc[0, 0].astype(np.float64))
    whole = 0, plain_hw.shape[0], 0, plain_hw.shape[1]
    if (used := plain_hw[_content_box(plain_hw, *whole, least=0)].size / plain_hw.size) < _SPECK:
        return 1 - used
    box = _content_box(plain_hw, *whole)
    return 1 - plain_hw[box].size / plain_hw.size if _is_framed(plain_hw, box) else 0.0


def subject_box(pixels_hwc: Pixels) -> Box:
    """Return the bounding box of the content on a plain background, as row and column slices.

    If the content is only a speck, the box is the whole image.
    """
    plain_hw = _background_mask(pixels_hwc, pixels_hwc[0, 0].astype(np.float64))
    if np.count_nonzero(plain_hw) / plain_hw.size > 1 - _MIN_SUBJECT_PIXELS:
        return slice(None), slice(None)
    return _content_box(plain_hw, 0, plain_hw.shape[0], 0, plain_hw.shape[1], least=0)


def _average(values_hw: npt.NDArray[Any], axis: int) -> Floats:
    """Return the means of bytes along an axis. NumPy gives the same values, but takes longer."""
    sums = cv2.reduce(values_hw, axis, cv2.REDUCE_SUM, dtype=cv2.CV_32S)
    return np.asarray(sums.ravel() / values_hw.shape[axis])


def _background_mask(pixels_hwc: Pixels, colour: Floats) -> Mask:
    """Return a mask of the pixels that are within `BORDER_TOLERANCE` of the background colour."""
    near_hw = cv2.inRange(pixels_hwc, tuple(colour - BORDER_TOLERANCE), tuple(colour + BORDER_TOLERANCE))
    return np.asarray(near_hw > 0)


def _content_box(
    plain_hw: Mask, top: int, bottom: int, left: int, right: int, least: float = _RIPPLES
) -> Box:
    """Shrink a box to the bounding box of the content inside it, and return row and column slices.

    `plain_hw` marks the background pixels. A row or column has content if more than the fraction `least` of
    its pixels is not background.
    """
    within_hw = plain_hw[top:bottom, left:right].view(np.uint8)
    if not within_hw.size:
        return slice(0, 0), slice(0, 0)
    rows, columns = (np.flatnonzero(_average(within_hw, axis) < 1 - least) for axis in (1, 0))
    if not (len(rows) and len(columns)):
        return slice(0, 0), slice(0, 0)
    rows, columns = top + rows, left + columns
    return slice(int(rows[0]), int(rows[-1]) + 1), slice(int(columns[0]), int(columns[-1]) + 1)


def _is_framed(plain_hw: Mask, box: Box) -> bool:
    """Return whether a box contains a framed image, as opposed to an object on a plain background."""
    inside_hw = plain_hw[box][1:-1, 1:-1]  # Skip the outermost pixels, which scaling smears.
    if not inside_hw.size:
        return False
    sides = (inside_hw[0], inside_hw[-1], inside_hw[:, 0], inside_hw[:, -1])
    plain_corners = inside_hw[[0, 0, -1, -1], [0, -1, 0, -1]].sum()
    if plain_corners > 2 or np.mean([side.mean() for side in sides]) > _OUTLINE:
        return False
    margins = [min(span.start, size - span.stop) for span, size in zip(box, plain_hw.shape, strict=True)]
    spans = [(span.stop - span.start) / size for span, size in zip(box, plain_hw.shape, strict=True)]
    if min(margins) < THINNEST or max(spans) < _LARGE:
        return True
    ratios = (margins[0] + 1) / (margins[1] + 1), (1 - spans[0]) / (1 - spans[1])
    return any(1 / _UNEVEN <= ratio <= _UNEVEN for ratio in ratios)


def _bands(pixels_hwc: Pixels) -> tuple[int, int]:
    """Return the thickness, in rows, of any letterbox or caption bar at the top and at the bottom."""
    if len(pixels_hwc) < LEAST_SIDE:
        return 0, 0
    # Scaling smears an edge over two rows, so the rows on either side of them are compared.
    same_hw = cv2.inRange(cv2.absdiff(pixels_hwc[3:], pixels_hwc[:-3]), (0,) * 3, (LEAST_STEP,) * 3)
    change_h = 1 - _average(same_hw, 1) / 255
    return _thickness(pixels_hwc, change_h), _thickness(np.flipud(pixels_hwc), change_h[::-1])


def _thickness(pixels_hwc: Pixels, change_h: Floats) -> int:
    """Return the thickness, in rows, of the thickest single-colour bar at the top of the image, or 0.

    `change_h` is the fraction of each row that differs from the third row below it.
    """
    ends_n = np.arange(THINNEST, len(pixels_hwc) // 3 + 1)  # The candidates for the content's first row.
    ends_n = ends_n[change_h[ends_n - 2] >= CHANGE]
    if not len(ends_n):  # Most images have no straight edge, and therefore no band.
        return 0
    # Compute the fraction of each row that has the colour of the first rows.
    colour = np.median(pixels_hwc[: max(2, len(pixels_hwc) // 32)].reshape(-1, 3), axis=0)
    near_hw = cv2.inRange(pixels_hwc, tuple(colour - TOLERANCE), tuple(colour + TOLERANCE))
    share_h = _average(near_hw, 1) / 255
    height = len(share_h)
    sums_h = np.concatenate([[0.0], share_h.cumsum()])
    behind_n = np.minimum(height, ends_n + 1 + height // 4)
    writing_n = np.minimum.accumulate(share_h)[ends_n - 2]
    edge_n = np.maximum(share_h[ends_n - 1], share_h[ends_n - 2])
    inside_n = np.maximum(share_h[ends_n + 1], share_h[ends_n + 2])
    content_n = (sums_h[behind_n] - sums_h[ends_n + 1]) / (behind_n - ends_n - 1)
    fits_n = (writing_n >= WRITING) & (edge_n >= EDGE) & (inside_n <= INSIDE) & (content_n <= CONTENT)
    return int(ends_n[fits_n].max(initial=0))
