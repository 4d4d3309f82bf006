"""Find the black bars around a video's content: letterboxes above and below, pillarboxes at the sides.

Bars come in opposite pairs, stay black in all frames apart from subtitles and logos, and end in a straight
edge. A night sky, a dark scene or an object on a black background is therefore not mistaken for bars. A pixel
is *lit* if it is not black in at least one of the sampled frames.

Shapes: H W pixels, N lines (rows or columns) from a side inwards, L pixels of a line.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

import numpy as np
import numpy.typing as npt

from nextscale.jobs.common.media.videos import Box, Frame, Video

_FRAMES = 6
"""The number of evenly spaced frames that are examined to find the black bars in a stretch of video."""
_SEEK_FROM = 30.0
"""The duration in seconds from which sample frames are read from a stretch of video by seeking.

A shorter stretch is decoded in one pass, because each seek decodes from the last key frame.
"""

_BLACK = 24
"""The highest channel value (0..255) at which a pixel counts as black, allowing for compression noise."""
_EDGE = 0.5
"""The minimum fraction of non-black pixels in the first row or column of content after a black bar."""
_CLEAR, _WRITING = 0.05, 0.15
"""The maximum fractions of non-black pixels in a video's black bar.

`_CLEAR` applies to the bar's row or column next to the content. `_WRITING` applies to the whole bar, and
allows for subtitles and logos.
"""
_BLUR = 3
"""The number of rows or columns over which scaling and compression smear the edge of a black bar."""
_THINNEST, _THICKEST = 0.01, 0.4
"""The minimum and maximum thickness of a bar, as fractions of the frame.

The bars of an upright video in a wide frame have a thickness of 0.34.
"""


def find_content(video: Video, start: float, end: float, usual: Box | None = None) -> Box:
    """Return the box inside the black bars of a stretch of video, or the whole frame if it has no bars.

    Args:
        video: the uncropped video. Its read position changes.
        start: the start of the stretch, in seconds.
        end: the end of the stretch, in seconds. It must be finite.
        usual: the content box of the whole video. Its bars count wherever they are black, even if the stretch
            is too dark to show their edges.
    """
    width, height = video.width, video.height
    brightest_hw = np.zeros((height, width), np.uint8)
    for frame in _sample_frames(video, start, end):
        for channel_hw in np.moveaxis(frame.pixels_hw3, 2, 0):
            np.maximum(brightest_hw, channel_hw, out=brightest_hw)
    usual = usual or (0, 0, width, height)
    left, right = 0, width
    for _ in range(2):  # Repeat, because bars on all four sides hide a part of each other's edges.
        top, bottom = _find_content_lines(brightest_hw[:, left:right], usual[1], usual[3])
        left, right = _find_content_lines(brightest_hw[top:bottom].T, usual[0], usual[2])
    return left, top, right, bottom


def _sample_frames(video: Video, start: float, end: float) -> Iterator[Frame]:
    """Yield `_FRAMES` evenly spaced frames between two times."""
    step = (end - start) / _FRAMES
    if end - start >= _SEEK_FROM:
        for number in range(_FRAMES):
            yield from islice(video.frames(start + (number + 0.5) * step, end), 1)
    elif step > 0:
        yield from video.frames(start, end, 1 / step)


def _find_content_lines(lines_nl: npt.NDArray[np.uint8], usual_start: int, usual_end: int) -> tuple[int, int]:
    """Return the start and the exclusive end of the lines that lie between two opposite black bars."""
    lit_n, mean_n = (lines_nl > _BLACK).mean(axis=1), lines_nl.mean(axis=1)
    length, back_n = len(lit_n), lit_n[::-1]
    first, last = _find_bar_thickness(lit_n), _find_bar_thickness(back_n)
    # A scene can be dark along one edge. Both bars are then assumed to be equally thick.
    for one, other in ((usual_start, length - usual_end), (first, last), (first, first), (last, last)):
        is_outdone = min(first, last) > max(one, other) + _BLUR
        if not is_outdone and _is_bar(lit_n, one) and _is_bar(back_n, other):
            return one + _count_smeared_lines(mean_n[one:]), length - other - _count_smeared_lines(
                mean_n[::-1][other:]
            )
    return 0, length


def _count_smeared_lines(mean_n: npt.NDArray[np.float64]) -> int:
    """Count the blurred rows or columns just inside a black bar, which should be cropped off with it.

    `mean_n` is the brightness of each line, from the bar's edge inwards. The count stops at the first line
    that is at least half as bright as the nearby content.
    """
    return int(np.argmax(mean_n[: _BLUR + 1] >= mean_n[: _BLUR + 1].max() / 2))


def _find_bar_thickness(lit_n: npt.NDArray[np.float64]) -> int:
    """Return the thickness of the straight-edged black bar at one side of a frame, or 0 if there is none.

    `lit_n` is the fraction of non-black pixels in each row or column, from that side inwards.
    """
    for end in np.flatnonzero((lit_n[_BLUR:] >= _EDGE) & (lit_n[:-_BLUR] <= _CLEAR))[::-1] + _BLUR:
        # Subtitles have edges too, so the innermost edge is tried first.
        if lit_n[end - 1] < _EDGE and _is_bar(lit_n, int(end)):
            return int(end)
    return 0


def _is_bar(lit_n: npt.NDArray[np.float64], thickness: int) -> bool:
    """Return whether the outer `thickness` rows or columns at one side of a frame form a black bar.

    `lit_n` is the fraction of non-black pixels in each line, from that side inwards. The bar may contain some
    writing, but not next to the content.
    """
    if not max(_BLUR, _THINNEST * len(lit_n)) <= thickness <= _THICKEST * len(lit_n):
        return False
    clear_n = lit_n[: thickness - _BLUR + 1]
    return bool(clear_n[-1] <= _CLEAR and clear_n.mean() <= _WRITING)
