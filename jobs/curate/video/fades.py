"""Find fades: stretches in which a shot emerges from, or sinks into, black, white or any other colour.

A fade mixes every pixel with one colour, so it scales the frame's contrast, whatever the colour is and
however the scene moves. A fade is therefore a steady rise or fall of the contrast by a large factor.
A subject that leaves a plain background lowers the contrast too, but its details keep their own contrast.

Shapes: N frames, P pixels or cells.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import numpy.typing as npt

from nextscale.jobs.common.media.videos import Frame
from nextscale.jobs.curate.video.likeness import Thumbnail, average_cells

Floats = npt.NDArray[np.float64]

_MIN_FACTOR = 3.0
"""The minimum factor by which the contrast changes in a fade. A video may begin or end within a fade."""

_NOISE = 1.0
"""The contrast that compression noise alone gives a frame of a single colour."""

_MAX_SECONDS = 8.0
"""The length of the longest fade, in seconds."""

_MIN_PAUSE, _PAUSE_FRACTION = 0.3, 0.25
"""The time for which motion or noise may hide a fade: in seconds, and as a fraction of the fade so far."""

_MIN_SLOPE = 0.25
"""The fraction of a fade's mean slope so far below which the fade has ended."""

_MAX_STEP = 0.7
"""The largest fraction of a fade's change that may happen between two frames. A larger step is a cut."""

_LEVEL_TOLERANCE = 0.02
"""The fraction by which the contrast of the image's details may still rise after a fade has ended."""

_MIN_GAIN_SHARE = 0.6
"""How much the details' contrast must rise in a fade's second half, relative to the whole frame's contrast.

Both rises are logarithms, and they are equal in a fade of a still image.
"""


def measure_gain(before: Thumbnail, after: Thumbnail) -> float:
    """Return the logarithm of the factor by which a typical cell's contrast changes between two frames.

    A cell counts in so far as it shows the same details in both frames, so a subject that enters or leaves
    changes nothing.
    """
    before_P, after_P = (np.sqrt(one.energy_yx.ravel()) + 0.05 for one in (before, after))
    same_P = average_cells(before.details_hw * after.details_hw).ravel() / (before_P * after_P)
    gains_P = np.log(after_P / before_P)
    order_P = np.argsort(gains_P, kind="stable")
    weights_P = np.cumsum((np.maximum(same_P, 0.1) ** 2)[order_P])
    return float(gains_P[order_P[np.searchsorted(weights_P, weights_P[-1] / 2)]])


def measure_contrast(frame: Frame) -> float:
    """Return a frame's contrast (0..255), which is the pixels' mean distance from the median colour.

    Logos and subtitles, which do not fade, affect it much less than they affect the standard deviation.
    """
    pixels_p3 = frame.pixels_hw3[::2, ::2].reshape(-1, 3)
    median_3 = np.sort(pixels_p3, axis=0, kind="stable")[len(pixels_p3) // 2].astype(np.int16)
    return float(np.abs(pixels_p3 - median_3).mean())


def find_fades(
    times: Sequence[float], contrasts: Sequence[float], gains: Sequence[float], end: float
) -> list[tuple[float, float]]:
    """Return the start and the exclusive end of each fade, in seconds. The results may overlap.

    Args:
        times: the time of each frame, in ascending order.
        contrasts: the contrast of each frame, from `measure_contrast`.
        gains: the change from the previous frame to each frame, from `measure_gain`.
        end: the time at which the last frame ends.
    """
    times_n, contrasts_n, levels_n = np.asarray(times), np.asarray(contrasts) + _NOISE, np.cumsum(gains)
    last, starts = len(times) - 1, [*times, end]
    fades = [(starts[low], starts[high]) for low, high in _find_rises(times_n, contrasts_n, levels_n)]
    # A fade out is a fade in when the video is played backwards.
    backwards = _find_rises(-times_n[::-1], contrasts_n[::-1], levels_n[::-1])
    return fades + [(starts[last - high + 1], starts[last - low + 1]) for low, high in backwards]


def _find_rises(times_n: Floats, contrasts_n: Floats, levels_n: Floats) -> Iterator[tuple[int, int]]:
    """Yield the index of the first frame of each fade in, and that of the first frame at full contrast."""
    last = len(times_n) - 1
    low = 0
    while low < last:
        if contrasts_n[low + 1] <= contrasts_n[low]:
            low += 1
            continue
        top = _follow_rise(times_n, contrasts_n, low)
        high = _find_full_level(times_n, contrasts_n, levels_n, low, top)
        rise_n = contrasts_n[low : high + 1]
        is_gradual = np.diff(rise_n).max() <= _MAX_STEP * (rise_n[-1] - rise_n[0])
        half = low + int(np.abs(rise_n[:-1] - rise_n[-1] / 2).argmin())
        is_whole = levels_n[high] - levels_n[half] >= _MIN_GAIN_SHARE * np.log(rise_n[-1] / contrasts_n[half])
        if is_gradual and is_whole and rise_n[-1] >= _MIN_FACTOR * rise_n[0]:
            yield low, high
        low = top


def _find_full_level(times_n: Floats, contrasts_n: Floats, levels_n: Floats, low: int, top: int) -> int:
    """Return the frame of a rise from `low` to `top` at which the contrast of the details stops growing.

    Motion may raise the whole frame's contrast further after a fade has ended.
    """
    for frame in range(low + 1, top):
        pause = max(_MIN_PAUSE, _PAUSE_FRACTION * (times_n[frame] - times_n[low]))
        later_n = levels_n[frame : int(np.searchsorted(times_n, times_n[frame] + pause)) + 1]
        has_risen = contrasts_n[frame] >= _MIN_FACTOR * contrasts_n[low]
        if has_risen and later_n.max() - levels_n[frame] <= _LEVEL_TOLERANCE:
            return frame
    return top


def _follow_rise(times_n: Floats, contrasts_n: Floats, low: int) -> int:
    """Return the index of the frame at which the contrast, which rises from frame `low` on, levels off."""
    high = low + 1
    while high < len(times_n) - 1 and times_n[high] - times_n[low] < _MAX_SECONDS:
        seconds = times_n[high] - times_n[low]
        mean_slope = (contrasts_n[high] - contrasts_n[low]) / seconds
        until = times_n[high] + max(_MIN_PAUSE, _PAUSE_FRACTION * seconds)
        later = slice(high + 1, int(np.searchsorted(times_n, until)) + 1)
        slopes = (contrasts_n[later] - contrasts_n[high]) / (times_n[later] - times_n[high])
        if slopes.max() <= max(0.0, _MIN_SLOPE * mean_slope):
            break
        high += 1
    return high
