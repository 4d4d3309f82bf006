"""Split a video into scenes, which are the stretches between cuts, gradual transitions and fades.

PySceneDetect proposes the cuts: frames that differ from the previous frame much more than their neighbours
do. A jolt of the camera or a flash does that too, so a cut counts only if the frames on its two sides show
unrelated images (`likeness.py`). `gradual.py` finds dissolves and wipes, and `fades.py` finds fades.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction

import numpy as np
from scenedetect.common import FrameTimecode, Timecode
from scenedetect.detectors import AdaptiveDetector

from nextscale.jobs.common.media.videos import Frame
from nextscale.jobs.curate.video.fades import find_fades, measure_contrast, measure_gain
from nextscale.jobs.curate.video.gradual import WINDOWS, Transition, TransitionFinder
from nextscale.jobs.curate.video.likeness import MIN_LIKENESS, Aligner, Thumbnail

SHORT_SIDE = 72
"""The shorter side, in pixels, to which frames are downscaled for cut detection."""

_MILLISECOND = Fraction(1, 1000)
_ANY_FPS = 25.0
"""A placeholder frame rate. PySceneDetect requires one, but ignores it for frames with time stamps."""

_MIN_RATIO = 2.0
"""PySceneDetect's threshold. It is below the default of 3, because each proposal is verified."""
_LAG = 4
"""The number of frames that are kept for PySceneDetect, which reports a cut two frames late."""
_MIN_STEADY = 0.7
"""The mean likeness of consecutive frames on the two sides of a cut. A very fast pan has less."""
_JUMP_STEADY, _JUMP_LIKENESS = 0.95, 0.8
"""If both sides are this steady, a cut may have this likeness, because a jump cut keeps the background."""
_FLASH_SECONDS = 0.4
"""The longest time between two cuts at which they can count as a mere flash."""


@dataclass(frozen=True)
class _Cut:
    time: float
    before: Thumbnail


def find_scenes(frames: Iterable[Frame]) -> list[tuple[float, float]]:
    """Detect cuts, gradual transitions and fades, and return each scene's start and exclusive end in seconds.

    A gap between two scenes is a gradual transition or a fade. Apart from the thumbnails of the last few
    seconds, only three numbers per frame stay in memory.
    """
    detector = AdaptiveDetector(_MIN_RATIO, min_scene_len=1)
    aligner = Aligner()
    finder = TransitionFinder(aligner)
    recent: list[Thumbnail] = []
    cuts: list[_Cut] = []
    transitions: list[Transition] = []
    times, contrasts, gains = array("d"), array("d"), array("d")
    for frame in frames:
        recent.append(Thumbnail(frame))
        while len(recent) > _LAG and frame.time - recent[1].time >= max(WINDOWS):
            del recent[0]
        times.append(frame.time)
        contrasts.append(measure_contrast(frame))
        gains.append(measure_gain(recent[-2:][0], recent[-1]))
        code = FrameTimecode(Timecode(round(frame.time * 1000), _MILLISECOND), _ANY_FPS)
        for cut in detector.process_frame(code, np.ascontiguousarray(frame.pixels_hw3[..., ::-1])):
            _verify_cut(round(cut.seconds, 3), recent, cuts, aligner)
        transitions += finder.find_latest(recent)
    if not times:
        return []
    cut_times = [cut.time for cut in cuts]
    breaks = [(time, time) for time in cut_times]
    # A cut within a window explains why the window's ends are unrelated.
    breaks += (
        (one.start, one.end)
        for one in transitions
        if bisect_right(cut_times, one.window[0]) == bisect_right(cut_times, one.window[1])
    )
    step = times[-1] - times[-2] if len(times) > 1 else 1 / _ANY_FPS
    end = round(times[-1] + step, 3)
    breaks += find_fades(times, contrasts, gains, end)
    return list(_subtract_breaks(sorted(breaks), times[0], end))


def _verify_cut(time: float, recent: Sequence[Thumbnail], cuts: list[_Cut], aligner: Aligner) -> None:
    """Add a proposed cut to `cuts` if it changes the image, or remove the last cut if it began a flash."""
    place = next(place for place, thumbnail in enumerate(recent) if thumbnail.time >= time)
    before, after = recent[max(0, place - 1)], recent[place]
    sides = (recent[max(0, place - 2) : place], recent[place : place + 2])
    steadiness = [_measure_steadiness(side[0], side[-1], aligner) for side in sides if side]
    limit = _JUMP_LIKENESS if min(steadiness) >= _JUMP_STEADY else MIN_LIKENESS
    if np.mean(steadiness) < _MIN_STEADY or aligner.measure_likeness(before, after) >= limit:
        return
    is_soon = bool(cuts) and time - cuts[-1].time <= _FLASH_SECONDS
    if is_soon and aligner.measure_likeness(cuts[-1].before, after) >= MIN_LIKENESS:
        cuts.pop()
    else:
        cuts.append(_Cut(time, before))


def _measure_steadiness(first: Thumbnail, second: Thumbnail, aligner: Aligner) -> float:
    """Return the likeness of two consecutive frames, or 1 if they are equal, even without any details."""
    is_equal = np.abs(first.grey_hw - second.grey_hw).mean() < 1
    return 1.0 if is_equal else aligner.measure_likeness(first, second)


def _subtract_breaks(
    breaks: Iterable[tuple[float, float]], start: float, end: float
) -> Iterator[tuple[float, float]]:
    """Yield the parts of the span from `start` to `end` outside the sorted breaks, which may overlap."""
    for begin, finish in breaks:
        if begin > start:
            yield start, begin
        start = max(start, finish)
    if end > start:
        yield start, end
