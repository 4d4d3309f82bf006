"""Measure the motion in a clip, separating the camera's motion from the motion of objects.

Optical flow is computed between frames a quarter of a second apart, so that displacements are small enough to
be found. It is averaged over intervals of two seconds. No thresholds on the
results are applied here.

For each pair of frames, a homography fitted to the flow gives the camera's motion. A *cell* (8x8 pixels)
*moves* if neither this motion nor noise explains how it changes. Four effects look like moving objects and
are excluded: parallax while the camera travels, changes of the light, overlays that stay in place while the
camera moves (logos and black bars), and graphics that change (`overlays.py`).

A slow flow method only checks the result of a quick one. If the quick method's camera motion explains every
cell, the pixels themselves have confirmed that nothing else moves, and the slow method is not run.

Shapes: N pairs of frames, or N + 1 frames; H, W pixels; Y, X cells of a frame; 3 is RGB; 2 is x to the right,
then y downwards.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, Final, Literal

import cv2
import numpy as np
import numpy.typing as npt

from nextscale.jobs.common.media.videos import Frame
from nextscale.jobs.curate.video.candidates import INTERVAL
from nextscale.jobs.curate.video.flow import Flow
from nextscale.jobs.curate.video.overlays import find_graphics

Array = npt.NDArray[np.float32]
Mask = npt.NDArray[np.bool_]
Pixels = npt.NDArray[np.uint8]

CameraKind = Literal["static", "pan", "zoom", "roll", "shake"]

STEP: Final = 0.25
"""The time in seconds between the two frames of a flow pair. It is longer if the frame rate is lower."""
SIDE: Final = 256
"""The shorter side, in pixels, to which frames are resized before they are compared."""
CELL: Final = 8
"""The side length, in pixels, of the square cells over which motion is averaged."""

CHECKED_PAIRS: Final = 2
"""The number of an interval's pairs of frames that the more accurate flow method measures again."""

_MIN_CHECKED = 0.001
"""The fraction of an interval's cells that must be unexplained for the more accurate flow method to run."""
_EQUAL_TOLERANCE = 2.0
"""The largest difference (0..255) in any 8x8-pixel cell at which two frames count as equal and need no flow.
"""
_TEXTURE = 1.0
"""The minimum gradient (grey levels per pixel) at which a cell has enough texture for reliable flow."""
_LIGHT = 0.05
"""The fraction of a cell's brightness that may change because of lighting without counting as motion."""
_MIN_JUMP, _MAX_JUMP_ERROR_RATIO = 24.0, 0.7
"""The thresholds for pre-aligning two frames between which the whole image jumps.

`_MIN_JUMP` is the shift in pixels beyond which optical flow needs this help. The shift is used only if it
reduces the difference between the frames to the fraction `_MAX_JUMP_ERROR_RATIO`.
"""
_ROUND_TRIP_PIXELS, _ROUND_TRIP_FRACTION = 1.0, 0.05
"""The tolerance of the forward-backward flow check: a number of pixels, plus a fraction of the flow."""
_FIT_TOLERANCE = 0.6
"""The distance in pixels within which the flow counts as equal to the camera's motion."""
_MIN_GROUND = 0.15
"""The minimum fraction of the frame whose optical flow must fit a homography to count as camera motion.

A smaller area is taken to be an object that moves on a plain background.
"""
_MAX_CAMERA_ERROR_RATIO = 0.9
"""The largest ratio of two frames' difference after and before compensating for the fitted camera motion.

If the compensation helps less than this, the camera counts as static.
"""
_NEARER, _FARTHER = 1.5, 0.5
"""How much faster (`_NEARER`) or slower (`_FARTHER`) than the background an area may move due to parallax.

Both values are fractions of the camera's speed. Within them, the area does not count as a moving object.
"""
_STATIC = 0.005
"""The speed, in frame diagonals per second, below which the camera counts as static."""
_OVERLAY_GRADIENT, _OVERLAY_TRAVEL = 8.0, 4.0
"""The thresholds for overlays such as logos: an edge's strength, and the camera's travel in pixels.

An edge with a gradient above `_OVERLAY_GRADIENT` grey levels per pixel is an overlay if it stays in place
while the camera travels more than `_OVERLAY_TRAVEL`.
"""


@dataclass(frozen=True)
class Interval:
    """The motion measures of one time interval of a clip. Lengths are fractions of the frame's diagonal."""

    start: float
    """The start of the interval, in seconds from the start of the video."""
    end: float
    magnitude: float
    """The mean length of the optical flow, in diagonals per second."""
    direction_variance: float
    """The circular variance of the flow's directions where there is flow: 0 if all are equal, at most 1."""
    change: float
    """The fraction of the frame that changes more than the camera's motion explains, averaged over time."""
    speed: float
    """The median speed of the moving cells relative to the camera, in diagonals per second."""
    camera: float
    """The mean speed at which the camera moves the image, in diagonals per second."""
    camera_kind: CameraKind


def measure(frames: Iterable[Frame], flow: Flow, check: Flow | None = None) -> tuple[Interval, ...]:
    """Measure the camera and object motion of a clip, holding the frames of one interval in memory.

    Args:
        frames: the clip's frames in order. Frames that are closer together than `STEP` are skipped.
        flow: an optical flow function from `jobs.curate.video.flow`.
        check: a more accurate function, which measures again a few pairs that `flow` does not explain.

    Returns:
        An `Interval` for every `INTERVAL` seconds, of which the last may be shorter. The result is empty if
        there are fewer than two frames.
    """
    return tuple(_interval(times, frames_NHW3, flow, check) for times, frames_NHW3 in _groups(frames))


def find_candidates(frames: Iterable[Frame]) -> Iterator[Frame]:
    """Yield the boundaries of the intervals that `measure` returns, for a clip without stored candidates."""
    for number, group in enumerate(_split_intervals(frames)):
        yield from (group[-1],) if number else (group[0], group[-1])


def _split_intervals(frames: Iterable[Frame]) -> Iterator[list[Frame]]:
    """Yield the frames of each interval. Consecutive intervals share one frame."""
    group: list[Frame] = []
    start, taken = 0.0, 0
    for frame in frames:
        if not group:
            start = frame.time
        elif frame.time < start + taken * STEP - 1e-3:
            continue
        group.append(frame)
        taken = int((frame.time - start) / STEP + 1e-3) + 1
        if len(group) > 1 and taken * STEP > INTERVAL:
            yield group
            group, start, taken = group[-1:], start + INTERVAL, 1
    if len(group) > 1:
        yield group


def _groups(frames: Iterable[Frame]) -> Iterator[tuple[list[float], Pixels]]:
    """Yield the times and resized frames of each interval."""
    for group in _split_intervals(frames):
        size = _size(group[0].pixels_hw3)
        method = cv2.INTER_AREA if size[0] < group[0].pixels_hw3.shape[1] else cv2.INTER_CUBIC
        resized = [cv2.resize(frame.pixels_hw3, size, interpolation=method) for frame in group]
        yield [frame.time for frame in group], np.stack(resized).astype(np.uint8, copy=False)


def _size(pixels_HW3: Pixels) -> tuple[int, int]:
    """Return the width and height at which to compare frames: whole cells, and enough for flow methods.

    Small videos are enlarged, because their moving objects would otherwise cover too few cells.
    """
    height, width = pixels_HW3.shape[:2]
    share = SIDE / min(height, width)
    width, height = (max(8, round(side * share / CELL)) * CELL for side in (width, height))
    return width, height


def _interval(times: list[float], frames_NHW3: Pixels, flow: Flow, check: Flow | None) -> Interval:
    """Measure the camera and object motion across the consecutive frames of one interval."""
    before_NHW3, after_NHW3 = frames_NHW3[:-1], _match_brightness(frames_NHW3)
    diagonal = math.hypot(*frames_NHW3.shape[1:3])
    flow_NYX2, camera_NYX2, differs_NYX, moving_NYX = _compare_pairs(before_NHW3, after_NHW3, flow)
    is_scene_YX = ~(_find_overlays(frames_NHW3, camera_NYX2) | find_graphics(frames_NHW3, differs_NYX))
    differs_N = (differs_NYX & is_scene_YX).mean(axis=(1, 2))
    if check is None or differs_N.mean() < _MIN_CHECKED:
        return _summary(times, diagonal, flow_NYX2, camera_NYX2, moving_NYX & is_scene_YX)
    # Each unexplained cell has the same chance that its pair is checked, so the checked pairs stand for all.
    quantiles = (np.arange(CHECKED_PAIRS) + 0.5) / CHECKED_PAIRS
    pairs = np.unique(np.searchsorted(np.cumsum(differs_N), quantiles * differs_N.sum()))
    flow_NYX2, camera_NYX2, _, moving_NYX = _compare_pairs(before_NHW3[pairs], after_NHW3[pairs], check)
    moving_NYX &= is_scene_YX
    checked = _summary([0, float(np.diff(times)[pairs].sum())], diagonal, flow_NYX2, camera_NYX2, moving_NYX)
    change = float(differs_N.mean() * (moving_NYX.mean(axis=(1, 2)) / differs_N[pairs]).mean())
    return replace(checked, start=times[0], end=times[-1], change=min(1.0, change))


def _compare_pairs(before_NHW3: Pixels, after_NHW3: Pixels, flow: Flow) -> tuple[Array, Array, Mask, Mask]:
    """Compute the optical flow of each pair of frames, and stack the pairs' results of `_compare`."""
    differ = [
        _cells(cv2.absdiff(*pair)).max() > _EQUAL_TOLERANCE
        for pair in zip(before_NHW3, after_NHW3, strict=True)
    ]
    shape_NYX = (len(differ), before_NHW3.shape[1] // CELL, before_NHW3.shape[2] // CELL)
    differs_NYX, moving_NYX = np.zeros((2, *shape_NYX), np.bool_)
    flow_NYX2, camera_NYX2 = np.zeros((2, *shape_NYX, 2), np.float32)
    if any(differ):
        before_NHW3, after_NHW3 = before_NHW3[differ], after_NHW3[differ]
        jumps_N2 = np.stack([_estimate_jump(*pair) for pair in zip(before_NHW3, after_NHW3, strict=True)])
        near_NHW3 = np.stack([_undo_jump(*pair) for pair in zip(after_NHW3, jumps_N2, strict=True)])
        forth_NHW2, back_NHW2 = flow(before_NHW3, near_NHW3), flow(near_NHW3, before_NHW3)
        parts = (before_NHW3, after_NHW3, jumps_N2, forth_NHW2, back_NHW2)
        for at, *pair in zip(np.flatnonzero(differ), *parts, strict=True):
            flow_NYX2[at], camera_NYX2[at], differs_NYX[at], moving_NYX[at] = _compare(*pair)
    return flow_NYX2, camera_NYX2, differs_NYX, moving_NYX


def _estimate_jump(before_HW3: Pixels, after_HW3: Pixels) -> Array:
    """Estimate the whole frame's shift in pixels by phase correlation, or 0 if flow can find it unaided."""
    before_YX, after_YX = (_cells(_grey(frame_HW3), 4) for frame_HW3 in (before_HW3, after_HW3))
    window_YX = cv2.createHanningWindow(before_YX.shape[::-1], cv2.CV_32F)
    shift, _ = cv2.phaseCorrelate(before_YX, after_YX, window_YX)
    jump_2 = np.round(shift).astype(np.float32)
    x, y = np.abs(jump_2).astype(int)
    height, width = before_YX.shape
    if 4 * math.hypot(x, y) < _MIN_JUMP or 2 * x >= width or 2 * y >= height:
        return np.zeros(2, np.float32)
    inner = slice(y, height - y), slice(x, width - x)
    still, moved = (
        np.abs(before_YX - other_YX)[inner].mean() for other_YX in (after_YX, _undo_jump(after_YX, jump_2))
    )
    return np.asarray(4 * jump_2 * (moved < _MAX_JUMP_ERROR_RATIO * still), np.float32)


def _undo_jump(picture: npt.NDArray[Any], jump_2: Array) -> npt.NDArray[Any]:
    """Shift an image back by a global jump, repeating its edge pixels to fill the gap."""
    if not jump_2.any():
        return picture
    back_23 = np.array([[1, 0, -jump_2[0]], [0, 1, -jump_2[1]]], np.float32)
    return np.asarray(cv2.warpAffine(picture, back_23, picture.shape[1::-1], borderMode=cv2.BORDER_REPLICATE))


def _compare(
    before_HW3: Pixels, after_HW3: Pixels, jump_2: Array, forth_HW2: Array, back_HW2: Array
) -> tuple[Array, Array, Mask, Mask]:
    """Separate the camera's motion from the motion of objects between two frames, per 8x8-pixel cell.

    Returns each cell's optical flow, the camera's part of that flow, a mask of the cells that the camera's
    motion does not explain, and a mask of those of them that move, which leaves out parallax.
    """
    before_HW, after_HW = _grey(before_HW3), _grey(after_HW3)
    height, width = before_HW.shape
    places_HW2 = np.stack(np.meshgrid(np.arange(width), np.arange(height)), axis=2).astype(np.float32)
    ends_HW2 = places_HW2 + forth_HW2
    there_HW2 = cv2.remap(back_HW2, ends_HW2, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
    flow_YX2, gradient_YX = _cells(forth_HW2), _cells(_gradient(before_HW))
    missed_YX = _cells(np.linalg.norm(forth_HW2 + there_HW2, axis=2))
    agrees_YX = missed_YX < _ROUND_TRIP_PIXELS + _ROUND_TRIP_FRACTION * np.linalg.norm(flow_YX2, axis=2)

    flow_YX2, places_YX2 = flow_YX2 + jump_2, _cells(places_HW2)
    homography_33 = _fit_camera(places_YX2, flow_YX2, agrees_YX & (gradient_YX > _TEXTURE))
    error_YX = _error(before_HW, after_HW, homography_33)
    still_YX = _error(before_HW, after_HW, np.eye(3))
    inside_YX = error_YX < 255
    if error_YX[inside_YX].sum() > _MAX_CAMERA_ERROR_RATIO * still_YX[inside_YX].sum():
        homography_33, error_YX, inside_YX = np.eye(3), still_YX, np.ones_like(inside_YX)
    camera_YX2 = cv2.perspectiveTransform(places_YX2, homography_33) - places_YX2

    noise = float(np.median(error_YX[inside_YX]))
    expected_YX = 1.5 + 2 * min(noise, 3.0) + 0.5 * gradient_YX + _LIGHT * _cells(before_HW)
    differs_YX = inside_YX & (error_YX > expected_YX)
    return flow_YX2, camera_YX2, differs_YX, differs_YX & ~(agrees_YX & _follows_camera(flow_YX2, camera_YX2))


def _error(before_HW: Array, after_HW: Array, homography_33: npt.NDArray[np.float64]) -> Array:
    """Return each cell's difference between two frames after compensating for the camera's motion.

    The value is above 255 for cells that have left the view.
    """
    how = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
    size = before_HW.shape[::-1]
    aligned_HW = cv2.warpPerspective(after_HW, homography_33, size, flags=how, borderValue=-1e5)
    return _cells(np.abs(before_HW - aligned_HW))


def _fit_camera(places_YX2: Array, flow_YX2: Array, usable_YX: Mask) -> npt.NDArray[np.float64]:
    """Fit a homography to the flow as the camera's motion, or return the identity if too few cells fit."""
    start_M2, end_M2 = places_YX2[usable_YX], (places_YX2 + flow_YX2)[usable_YX]
    if len(start_M2) < _MIN_GROUND * usable_YX.size:
        return np.eye(3)
    homography_33, fits_M1 = cv2.findHomography(start_M2, end_M2, cv2.USAC_MAGSAC, _FIT_TOLERANCE)
    if homography_33 is None or fits_M1.sum() < _MIN_GROUND * usable_YX.size:
        return np.eye(3)
    return np.asarray(homography_33, np.float64)


def _follows_camera(flow_YX2: Array, camera_YX2: Array) -> Mask:
    """Return a mask of the cells whose flow matches the camera's motion, allowing for parallax."""
    speed_YX = np.linalg.norm(camera_YX2, axis=2)
    direction_YX2 = camera_YX2 / np.maximum(speed_YX, 1e-6)[..., None]
    own_YX2 = flow_YX2 - camera_YX2
    along_YX = (own_YX2 * direction_YX2).sum(axis=2)
    across_YX = np.linalg.norm(own_YX2 - along_YX[..., None] * direction_YX2, axis=2)
    beyond_YX = np.maximum(along_YX - _NEARER * speed_YX, -along_YX - _FARTHER * speed_YX)
    return np.asarray(np.hypot(np.maximum(beyond_YX, 0), across_YX) < _FIT_TOLERANCE)


def _find_overlays(frames_NHW3: Pixels, camera_NYX2: Array) -> Mask:
    """Return a mask of overlay cells (logos, subtitles, bars), whose edges stay while the camera moves."""
    travel_YX = np.linalg.norm(np.ptp(np.cumsum(camera_NYX2, axis=0), axis=0), axis=2)
    if travel_YX.max() < _OVERLAY_TRAVEL:
        return np.zeros(travel_YX.shape, np.bool_)
    edges_HW = np.min([_gradient(_grey(frame_HW3)) for frame_HW3 in frames_NHW3], axis=0)
    logo_YX = _cells((edges_HW > _OVERLAY_GRADIENT).astype(np.float32)) > 0.05
    near_YX = cv2.dilate(logo_YX.astype(np.uint8), np.ones((3, 3), np.uint8)) > 0
    return np.asarray(near_YX & (travel_YX > _OVERLAY_TRAVEL))


def _summary(
    times: list[float], diagonal: float, flow_NYX2: Array, camera_NYX2: Array, moving_NYX: Mask
) -> Interval:
    """Average the per-cell motion of an interval's frame pairs into an `Interval`.

    The pairs count equally, because they are equally long unless the video has a low frame rate.
    """
    per_second = len(flow_NYX2) / (times[-1] - times[0]) / diagonal
    length_NYX = np.linalg.norm(flow_NYX2, axis=3)
    moves_M2 = flow_NYX2[length_NYX > _FIT_TOLERANCE] / length_NYX[length_NYX > _FIT_TOLERANCE][:, None]
    own_M2 = (flow_NYX2 - camera_NYX2)[moving_NYX]
    camera = float(np.linalg.norm(camera_NYX2, axis=3).mean()) * per_second
    return Interval(
        start=times[0],
        end=times[-1],
        magnitude=float(length_NYX.mean()) * per_second,
        direction_variance=float(1 - np.linalg.norm(moves_M2.mean(axis=0))) if len(moves_M2) else 0.0,
        change=float(moving_NYX.mean()),
        speed=float(np.median(np.linalg.norm(own_M2, axis=1))) * per_second if len(own_M2) else 0.0,
        camera=camera,
        camera_kind=_classify_camera(camera_NYX2) if camera > _STATIC else "static",
    )


def _classify_camera(camera_NYX2: Array) -> CameraKind:
    """Classify the camera's net motion over an interval as `pan`, `zoom`, `roll` or `shake`."""
    total_YX2 = camera_NYX2.sum(axis=0)
    rows, columns = total_YX2.shape[:2]
    x_YX, y_YX = np.meshgrid(np.arange(columns) - (columns - 1) / 2, np.arange(rows) - (rows - 1) / 2)
    radius = np.hypot(x_YX, y_YX).mean()
    amounts: dict[CameraKind, float] = {
        "pan": math.hypot(*total_YX2.mean(axis=(0, 1))),
        "zoom": abs((total_YX2[..., 0] * x_YX + total_YX2[..., 1] * y_YX).mean()) / radius,
        "roll": abs((total_YX2[..., 1] * x_YX - total_YX2[..., 0] * y_YX).mean()) / radius,
    }
    most = max(amounts, key=lambda kind: amounts[kind])
    path = np.linalg.norm(camera_NYX2, axis=3).mean() * len(camera_NYX2)
    return most if amounts[most] > path / 2 else "shake"


def _match_brightness(frames_NHW3: Pixels) -> Pixels:
    """Return all frames but the first, each scaled to the brightness of the previous frame."""
    light_N = [max(cv2.norm(frame_HW3), 1.0) for frame_HW3 in frames_NHW3]
    ratios = (before / after for before, after in pairwise(light_N))
    return np.stack(
        [cv2.convertScaleAbs(f_HW3, alpha=r) for f_HW3, r in zip(frames_NHW3[1:], ratios, strict=True)]
    )


def _grey(pixels_HW3: Pixels) -> Array:
    """Convert a frame to its luminance, slightly smoothed."""
    return np.asarray(cv2.GaussianBlur(cv2.cvtColor(pixels_HW3, cv2.COLOR_RGB2GRAY), (5, 5), 1.0), np.float32)


def _gradient(grey_HW: Array) -> Array:
    """Return the magnitude of the Sobel gradient, in grey levels (0..255) per pixel."""
    x_HW, y_HW = (cv2.Sobel(grey_HW, cv2.CV_32F, *order, scale=1 / 8) for order in ((1, 0), (0, 1)))
    return np.asarray(cv2.magnitude(x_HW, y_HW))


def _cells(values_HW: npt.NDArray[Any], side: int = CELL) -> npt.NDArray[Any]:
    """Downsample an array by averaging each cell of `side` x `side` pixels."""
    height, width = values_HW.shape[:2]
    return np.asarray(cv2.resize(values_HW, (width // side, height // side), interpolation=cv2.INTER_AREA))
