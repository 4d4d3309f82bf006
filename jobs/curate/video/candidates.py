"""Choose a clip's candidate frames, which a document can show, and measure how much they differ.

The paper (5.4) takes a frame every two seconds. Each candidate here is a sharp frame near such a time,
because the frame at the exact time may be smeared by a jolt of the camera.

Shapes: N frames; H, W pixels; 3 is RGB.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final

import cv2
import numpy as np
import numpy.typing as npt

Pixels = npt.NDArray[np.uint8]

CANDIDATES: Final = "candidate_times"
"""The column with the times of a clip's candidate frames.

It is null for synthetic scenes and missing in older catalogues. The candidates are then the boundaries of the
intervals in which motion is measured.
"""

INTERVAL: Final = 2.0
"""The usual time in seconds between two candidates (0.5 FPS, paper 5.4)."""
MIN_GAP: Final = 1.0
"""The minimum time in seconds between two candidates."""

_REACH = 0.5
"""The longest time in seconds by which a candidate is moved to a sharper frame."""
_SHARP_ENOUGH = 0.8
"""The fraction of the best sharpness within reach at which the nearest frame is taken."""

_DIFFERENCES = [
    np.diag([1, -2, 1]),
    np.diag([1, -2, 1])[::-1],
    np.array([[1, -2, 1]]),
    np.array([[1], [-2], [1]]),
]
"""The kernels of the second derivative along both diagonals and both axes."""

_VISIBLE = 16.0
"""The difference (0..255) from which a pixel counts as changed."""
_EDGE = 0.15
"""The fraction of each side over which the weight of a changed pixel rises from 0 at the edge to 1."""
_MAX_SHAKE = 0.04
"""The largest shift between two frames that counts as camera shake, as a fraction of the shorter side."""


def measure_sharpness(pixels_hw3: Pixels) -> float:
    """Return the variance of a frame's second derivative in the direction in which it is lowest.

    A smear blurs one direction only, so the variance of the Laplacian would fall much less.
    """
    grey_hw = cv2.cvtColor(pixels_hw3, cv2.COLOR_RGB2GRAY)
    bends = (cv2.filter2D(grey_hw, cv2.CV_16S, kernel.astype(np.float32)) for kernel in _DIFFERENCES)
    return float(min(cv2.norm(bend_hw, cv2.NORM_L2SQR) for bend_hw in bends) / grey_hw.size)


def choose_candidates(times: Sequence[float], sharpness: Sequence[float]) -> list[float]:
    """Return the times of a clip's candidates, given the time and the sharpness of each of its frames.

    The aims are the first frame, every `INTERVAL` seconds after it, and the last frame.
    """
    times_N, sharpness_N = np.asarray(times), np.asarray(sharpness)
    if not len(times_N):
        return []
    aims = [*np.arange(times_N[0], times_N[-1] - MIN_GAP + 1e-6, INTERVAL), times_N[-1]]
    chosen: list[float] = []
    for aim in aims:
        is_later_N = times_N >= (chosen[-1] + MIN_GAP - 1e-6 if chosen else -math.inf)
        distance_N = np.abs(times_N - aim)
        # A video with a low frame rate may have no frame within reach.
        is_near_N = is_later_N & (distance_N <= max(_REACH, distance_N.min()))
        if is_near_N.any():
            is_sharp_N = is_near_N & (sharpness_N >= _SHARP_ENOUGH * sharpness_N[is_near_N].max())
            chosen.append(float(times_N[is_sharp_N][distance_N[is_sharp_N].argmin()]))
    return chosen


def measure_difference(one_hw3: Pixels, other_hw3: Pixels) -> float:
    """Return the fraction of the pixels that differ visibly, apart from the exposure and camera shake.

    Pixels near the edges count less, because a frame into which a passing object barely reaches still shows
    the empty scene.
    """
    one_hw, other_hw = (
        cv2.GaussianBlur(cv2.cvtColor(frame_hw3, cv2.COLOR_RGB2GRAY).astype(np.float32), (0, 0), 1.5) + 1
        for frame_hw3 in (one_hw3, other_hw3)
    )
    views = [other_hw]
    if min(one_hw.shape) > 1:
        window_hw = cv2.createHanningWindow(one_hw.shape[::-1], cv2.CV_32F)
        # OpenCV multiplies its inputs by the window in place.
        (x, y), _ = cv2.phaseCorrelate(one_hw.copy(), other_hw.copy(), window_hw)
        if math.hypot(x, y) <= _MAX_SHAKE * min(one_hw.shape):
            back_23 = np.array([[1, 0, -x], [0, 1, -y]])
            views.append(
                cv2.warpAffine(other_hw, back_23, one_hw.shape[::-1], borderMode=cv2.BORDER_REPLICATE)
            )
    exposure = np.median(one_hw[::4, ::4] / other_hw[::4, ::4])
    weights_hw = np.outer(_taper(one_hw.shape[0]), _taper(one_hw.shape[1]))
    changes = (np.abs(one_hw - exposure * view_hw) > _VISIBLE for view_hw in views)
    return min(float((weights_hw * is_changed_hw).mean()) for is_changed_hw in changes)


def _taper(length: int) -> npt.NDArray[np.float64]:
    """Return the weight of each row or column of a frame."""
    positions = (np.arange(length) + 0.5) / length
    return np.asarray(np.minimum(1.0, np.minimum(positions, 1 - positions) / _EDGE))


def compare_candidates(frames: Mapping[float, Pixels], times: Sequence[float]) -> list[dict[str, Any]]:
    """Return each candidate's `relative_sharpness`, and its `differences` from each earlier candidate.

    Args:
        frames: frames from all parts of a clip, by their times. The upper quartile of their sharpness is 1.
        times: the times of the candidates, which are among `frames`.
    """
    sharpness = {time: measure_sharpness(frame_hw3) for time, frame_hw3 in frames.items()}
    usual = float(np.quantile([*sharpness.values()], 0.75)) if times else 0.0
    return [
        {
            "relative_sharpness": sharpness[time] / usual if usual else 1.0,
            "differences": [measure_difference(frames[earlier], frames[time]) for earlier in times[:number]],
        }
        for number, time in enumerate(times)
    ]


def list_candidates(clip: Mapping[str, Any]) -> list[float]:
    """Return the times of the candidates of a row that has `intervals`."""
    intervals = clip["intervals"]
    boundaries = [interval["start"] for interval in intervals[:1]] + [one["end"] for one in intervals]
    return list(clip.get(CANDIDATES) or boundaries) if intervals else []
