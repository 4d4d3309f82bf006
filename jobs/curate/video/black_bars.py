"""Find the black bars around a video's content: letterboxes above and below, pillarboxes at the sides.

Bars come in opposite pairs, stay black in all frames apart from subtitles and logos, and end in a straight
edge. So a night sky, a dark scene and an object on a black ground are not taken for bars.

Shapes: H W pixels, N lines (rows or columns) from a side inwards, L pixels of a line.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

import numpy as np
import numpy.typing as npt

from nextscale.jobs.media.videos import Box, Frame, Video

_FRAMES = 6
"""Looked at in a stretch, spread evenly."""
_SEEK_FROM = 30.0
"""Seconds. A shorter stretch is decoded in one go: each seek decodes from the last key frame."""

_BLACK = 24
"""The brightest channel of a black pixel, in steps of 0..255; compression leaves noise."""
_EDGE = 0.5
"""Share of a line that is lit where the content begins."""
_CLEAR, _WRITING = 0.05, 0.15
"""Share that may be lit of a bar's line next to the content, and of the whole bar."""
_BLUR = 3
"""Lines over which scaling and compression smear an edge."""
_THINNEST, _THICKEST = 0.01, 0.4
"""Of a bar, as shares of the frame. An upright video in a wide frame has 0.34."""


def find_content(video: Video, start: float, end: float, usual: Box | None = None) -> Box:
    """The box that a stretch of an uncropped video has inside its bars; the whole frame if there are none.

    Args:
        video: is moved to another position.
        start: seconds.
        end: seconds; finite.
        usual: the box of the whole video. Its bars count where they are black, even if the stretch is too
            dark to show their edges.
    """
    width, height = video.width, video.height
    brightest_hw = np.zeros((height, width), np.uint8)
    for frame in _spread(video, start, end):
        for channel_hw in np.moveaxis(frame.pixels_hw3, 2, 0):
            np.maximum(brightest_hw, channel_hw, out=brightest_hw)
    usual = usual or (0, 0, width, height)
    left, right = 0, width
    for _ in range(2):  # bars on all four sides hide a part of each other's edges
        top, bottom = _inside(brightest_hw[:, left:right], usual[1], usual[3])
        left, right = _inside(brightest_hw[top:bottom].T, usual[0], usual[2])
    return left, top, right, bottom


def _spread(video: Video, start: float, end: float) -> Iterator[Frame]:
    step = (end - start) / _FRAMES
    if end - start >= _SEEK_FROM:
        for number in range(_FRAMES):
            yield from islice(video.frames(start + (number + 0.5) * step, end), 1)
    elif step > 0:
        yield from video.frames(start, end, 1 / step)


def _inside(lines_nl: npt.NDArray[np.uint8], usual_start: int, usual_end: int) -> tuple[int, int]:
    """The first line of the content, and the one after its last."""
    lit_n, mean_n = (lines_nl > _BLACK).mean(axis=1), lines_nl.mean(axis=1)
    length, back_n = len(lit_n), lit_n[::-1]
    first, last = _bar(lit_n), _bar(back_n)
    # A scene can be dark along one edge; the bars are then taken as equal.
    for one, other in ((usual_start, length - usual_end), (first, last), (first, first), (last, last)):
        is_outdone = min(first, last) > max(one, other) + _BLUR
        if not is_outdone and _is_bar(lit_n, one) and _is_bar(back_n, other):
            return one + _smear(mean_n[one:]), length - other - _smear(mean_n[::-1][other:])
    return 0, length


def _smear(mean_n: npt.NDArray[np.float64]) -> int:
    """How many of the content's first lines are still more bar than content, by their brightness."""
    return int(np.argmax(mean_n[: _BLUR + 1] >= mean_n[: _BLUR + 1].max() / 2))


def _bar(lit_n: npt.NDArray[np.float64]) -> int:
    """The thickness of a bar that ends in a straight edge, or 0."""
    for end in np.flatnonzero((lit_n[_BLUR:] >= _EDGE) & (lit_n[:-_BLUR] <= _CLEAR))[::-1] + _BLUR:
        # Subtitles have edges too, so the innermost one is tried first.
        if lit_n[end - 1] < _EDGE and _is_bar(lit_n, int(end)):
            return int(end)
    return 0


def _is_bar(lit_n: npt.NDArray[np.float64], thickness: int) -> bool:
    """Whether the first lines are black, apart from writing that does not reach the content."""
    if not max(_BLUR, _THINNEST * len(lit_n)) <= thickness <= _THICKEST * len(lit_n):
        return False
    clear_n = lit_n[: thickness - _BLUR + 1]
    return bool(clear_n[-1] <= _CLEAR and clear_n.mean() <= _WRITING)
