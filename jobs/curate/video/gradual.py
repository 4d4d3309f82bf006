"""Find gradual transitions between shots: dissolves, wipes, and any effect between two stills.

Windows of several lengths slide over the video. Steady motion can look like a mix of a window's first and
last frames, so a window counts only if these two frames show unrelated images even after aligning them. The
thresholds come from the tuning videos of `bench/scorecard/`.

Shapes: N frames; H, W pixels of a thumbnail; Y, X cells of a thumbnail.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from operator import attrgetter

import numpy as np

from nextscale.jobs.curate.video.likeness import MIN_LIKENESS, Aligner, Thumbnail, correlate, fit_mix

WINDOWS = (0.4, 0.8, 1.6, 3.2)
"""The lengths of the sliding windows, in seconds. A window finds transitions of up to twice its length."""

_STEPS_PER_WINDOW = 6
_MIN_FRAMES = 4
_MIN_DIFFERENCE = 8.0
"""The minimum mean difference (0..255) between the cells of a window's first and last frames."""
_MAX_BEND = 0.33
"""How far a dissolve's middle frame may be from the mean of its ends, relative to their difference."""
_MAX_DETAIL = 0.76
"""The maximum variance of the details halfway through a dissolve, relative to the ends: 0.5 in theory."""
_MIN_EXPLAINED = 0.3
"""The fraction of a dissolve's middle frame that its ends must explain. Motion blur gives about 0.1."""
_MAX_OVERSHOOT = 0.1
"""How far a wipe's middle frame may lie outside the range between its ends, relative to their difference."""
_MIN_WIPE_GAIN = 0.5
"""The minimum by which a wipe's ends explain its middle frame better than they correlate with each other."""
_MIN_REPLACED = 0.65
"""The minimum fraction of the cells that a wipe or an effect changes."""
_EDGE = 0.04
"""The fraction of a transition's change at each end that is too small to see."""

_STILL_SECONDS, _STILL_LIKENESS = 0.4, 0.98
"""An image counts as a still while frames that are this far apart are at least this alike."""
_MIN_IN_PLACE = 0.3
"""The minimum fraction of the frame that shows either still in its place, halfway through an effect."""
_MAX_EFFECT_SECONDS = 5.0
"""The length of the longest effect between two stills."""


@dataclass(frozen=True)
class Transition:
    """A gradual transition and the window in which it was found. All times are in seconds."""

    start: float
    end: float
    window: tuple[float, float]


class TransitionFinder:
    """A detector of gradual transitions that sees a video's frames one at a time."""

    def __init__(self, aligner: Aligner) -> None:
        self._aligner = aligner
        self._due = dict.fromkeys(WINDOWS, -np.inf)
        self._still_due = -np.inf
        self._still: Thumbnail | None = None

    def find_latest(self, recent: Sequence[Thumbnail]) -> Iterator[Transition]:
        """Yield the transitions in the windows that end with the latest of the recent frames."""
        now = recent[-1].time
        for seconds, due in self._due.items():
            window = _take_last(recent, seconds)
            if now >= due and len(window) >= _MIN_FRAMES:
                self._due[seconds] = now + seconds / _STEPS_PER_WINDOW
                if self._is_mix(window[0], _take_last(window, (now - window[0].time) / 2)[0], window[-1]):
                    yield _trim_window(window)
        if now >= self._still_due and now - recent[0].time >= _STILL_SECONDS:
            self._still_due = now + _STILL_SECONDS / 2
            yield from self._find_effect(recent)

    def _is_mix(self, old: Thumbnail, middle: Thumbnail, new: Thumbnail) -> bool:
        """Return whether the middle frame is halfway through a dissolve or a wipe between the other two."""
        old_YX, middle_YX, new_YX = old.cells_yx, middle.cells_yx, new.cells_yx
        difference = np.abs(new_YX - old_YX).mean()
        if difference < _MIN_DIFFERENCE:
            return False
        # A dissolve averages two images, which halves the variance of their details. Motion keeps it.
        bend = np.abs(middle_YX - (old_YX + new_YX) / 2).mean()
        detail = np.median((middle.energy_yx + 1) / ((old.energy_yx + new.energy_yx) / 2 + 1))
        is_dissolve = bend < _MAX_BEND * difference and detail < _MAX_DETAIL
        between_YX = np.clip(middle_YX, np.minimum(old_YX, new_YX), np.maximum(old_YX, new_YX))
        overshoot = np.abs(middle_YX - between_YX).mean()
        may_be_wipe = overshoot < _MAX_OVERSHOOT * difference and _is_replaced(old, new)
        if not (is_dissolve or may_be_wipe) or self._aligner.measure_likeness(old, new) >= MIN_LIKENESS:
            return False
        old_HW, new_HW = self._aligner.align(old, middle), self._aligner.align(new, middle)
        explained, weight = fit_mix(middle.details_hw, old_HW, new_HW)
        if is_dissolve and explained >= _MIN_EXPLAINED:
            return True
        return may_be_wipe and 0.25 < weight < 0.75 and explained - correlate(old_HW, new_HW) > _MIN_WIPE_GAIN

    def _find_effect(self, recent: Sequence[Thumbnail]) -> Iterator[Transition]:
        """If the latest frames show a still, yield the effect by which it replaced another still."""
        new = _take_last(recent, _STILL_SECONDS)[0]
        if self._aligner.measure_likeness(new, recent[-1]) < _STILL_LIKENESS:
            return
        old, self._still = self._still, recent[-1]
        if old is None or not 0 < new.time - old.time <= _MAX_EFFECT_SECONDS or not _is_replaced(old, new):
            return
        # A camera that pans from one rest to the next leaves no part of either image in place.
        middle = _take_last(recent, recent[-1].time - (old.time + new.time) / 2)[0]
        in_place = sum(correlate(middle.details_hw, end.details_hw) for end in (old, new))
        if in_place > _MIN_IN_PLACE and self._aligner.measure_likeness(old, new) < MIN_LIKENESS:
            yield Transition(old.time, new.time, (old.time, new.time))


def _is_replaced(old: Thumbnail, new: Thumbnail) -> bool:
    """Return whether most cells differ by more than the exposure, unlike after an object has entered."""
    exposure = np.median((new.cells_yx + 1) / (old.cells_yx + 1))
    return bool(
        (np.abs(new.cells_yx - exposure * old.cells_yx) > _MIN_DIFFERENCE / 2).mean() >= _MIN_REPLACED
    )


def _take_last(frames: Sequence[Thumbnail], seconds: float) -> Sequence[Thumbnail]:
    """Return the frames from the frame that is nearest to `seconds` before the last."""
    start = frames[-1].time - seconds
    first = bisect_left(frames, start, key=attrgetter("time"))
    return frames[first - (first > 0 and start - frames[first - 1].time < frames[first].time - start) :]


def _trim_window(window: Sequence[Thumbnail]) -> Transition:
    """Build the transition of a window, without the frames at each end that still show only one image."""
    moved_NYX = np.stack([one.cells_yx for one in window]) - window[0].cells_yx
    done_N = (moved_NYX * moved_NYX[-1]).sum(axis=(1, 2)) / (moved_NYX[-1] ** 2).sum()
    half = int(np.argmax(done_N >= 0.5))
    start = int(np.flatnonzero(done_N[:half] <= _EDGE)[-1])
    end = half + int(np.argmax(done_N[half:] >= 1 - _EDGE))
    return Transition(window[start].time, window[end].time, (window[0].time, window[-1].time))
