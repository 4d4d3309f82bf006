"""Measure what moves in a clip: the camera, and what moves against it.

Flow is computed between frames a quarter of a second apart, so that it is short enough to be found, and
averaged over the intervals between the frames that a document can show. Nothing is judged here.

For each pair of frames, a homography fitted to the flow is the camera's motion. A cell of the picture *moves*
if neither this motion nor noise explains how it changes. Three things only look like objects and are left
out: near and far things that pass at another speed while the camera travels (parallax), changes of the light,
and logos, subtitles and black bars, which stay while the camera moves.

Legend: N pairs of frames, or N + 1 frames; H, W pixels; Y, X cells of the picture; 3 is RGB; 2 is x to the
right, then y downwards.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, Final, Literal

import cv2
import numpy as np
import numpy.typing as npt

from nextscale.jobs.curate.video.flow import Flow
from nextscale.jobs.media.videos import Frame

Array = npt.NDArray[np.float32]
Mask = npt.NDArray[np.bool_]
Pixels = npt.NDArray[np.uint8]

CameraKind = Literal["static", "pan", "zoom", "roll", "shake"]

INTERVAL: Final = 2.0
"""Seconds between the frames that a document can show (0.5 FPS, paper 5.4)."""
STEP: Final = 0.25
"""Seconds between the frames of a pair; a video with fewer frames has longer pairs."""
SIDE: Final = 256
"""Shorter side of the frames that are compared."""
CELL: Final = 8
"""Pixels of a cell's side."""

_SETTLED = 2.0
"""Steps of 0..255 by which cells may differ in two frames that count as equal; no flow is computed."""
_TEXTURE = 1.0
"""Steps of 0..255 per pixel. Flow is a guess where there is less."""
_LIGHT = 0.05
"""Share of its brightness by which the light on a cell can change."""
_FAR, _CLEARLY_BETTER = 24.0, 0.7
"""Pixels that the whole picture can move before flow needs help to find it. A longer jump must reduce the
differences between the frames to this share."""
_AGREES, _AGREES_SHARE = 1.0, 0.05
"""Flow forth and back may miss the start by this many pixels, and by this share of its length."""
_FITS = 0.6
"""Pixels between the flow and the camera's motion that count as none."""
_MIN_GROUND = 0.15
"""Share of the picture that a camera's motion must explain; less is an object on a plain ground."""
_BETTER = 0.9
"""The camera is static unless its motion reduces the differences between two frames to this share."""
_NEARER, _FARTHER = 1.5, 0.5
"""Parallax: how much faster and slower than most of the picture things can pass, as shares of its speed."""
_STATIC = 0.005
"""Diagonals per second; a slower camera counts as static."""
_STAYS, _TRAVEL = 8.0, 4.0
"""An edge with so many steps per pixel belongs to a logo if it stays while the camera travels so far."""


@dataclass(frozen=True)
class Interval:
    """Motion between two moments. Lengths are shares of the picture's diagonal."""

    start: float
    """Seconds from the start of the video."""
    end: float
    magnitude: float
    """Mean length of the flow, per second."""
    direction_variance: float
    """Circular variance of the flow's directions, where there is flow: 0 if all are equal, at most 1."""
    change: float
    """Share of the picture that changes by more than the camera's motion, averaged over time."""
    speed: float
    """How fast most of it moves against the camera, per second."""
    camera: float
    """How fast the camera moves the picture, per second."""
    camera_kind: CameraKind


def measure(frames: Iterable[Frame], flow: Flow) -> tuple[Interval, ...]:
    """Measure the motion of one clip, holding the frames of one interval in memory.

    Args:
        frames: in order; those that are closer together than STEP are skipped.
        flow: a method from `jobs.curate.video.flow`.

    Returns:
        An interval for every INTERVAL seconds, the last one shorter; none if there are less than two frames.
    """
    return tuple(_interval(times, frames_NHW3, flow) for times, frames_NHW3 in _groups(frames))


def _groups(frames: Iterable[Frame]) -> Iterator[tuple[list[float], Pixels]]:
    """The reduced frames by interval; each interval starts with the last frame of the one before."""
    times: list[float] = []
    group: list[Pixels] = []
    start, taken = 0.0, 0
    for frame in frames:
        if not group:
            start, size = frame.time, _size(frame.pixels_hw3)
        elif frame.time < start + taken * STEP - 1e-3:
            continue
        times.append(frame.time)
        method = cv2.INTER_AREA if size[0] < frame.pixels_hw3.shape[1] else cv2.INTER_CUBIC
        group.append(np.asarray(cv2.resize(frame.pixels_hw3, size, interpolation=method), np.uint8))
        taken = int((frame.time - start) / STEP + 1e-3) + 1
        if len(group) > 1 and taken * STEP > INTERVAL:
            yield times, np.stack(group)
            times, group, start, taken = times[-1:], group[-1:], start + INTERVAL, 1
    if len(group) > 1:
        yield times, np.stack(group)


def _size(pixels_HW3: Pixels) -> tuple[int, int]:
    """Width and height to compare frames at: whole cells, at least as many as methods of flow need.

    Small videos are enlarged, or little would be left of what moves in them.
    """
    height, width = pixels_HW3.shape[:2]
    share = SIDE / min(height, width)
    width, height = (max(8, round(side * share / CELL)) * CELL for side in (width, height))
    return width, height


def _interval(times: list[float], frames_NHW3: Pixels, flow: Flow) -> Interval:
    """Measure the motion in some consecutive frames."""
    before_NHW3, after_NHW3 = frames_NHW3[:-1], _same_light(frames_NHW3)
    differ = [
        _cells(cv2.absdiff(*pair)).max() > _SETTLED for pair in zip(before_NHW3, after_NHW3, strict=True)
    ]
    shape_NYX = (len(differ), frames_NHW3.shape[1] // CELL, frames_NHW3.shape[2] // CELL)
    moving_NYX = np.zeros(shape_NYX, np.bool_)
    flow_NYX2, camera_NYX2 = np.zeros((2, *shape_NYX, 2), np.float32)
    if any(differ):
        before_NHW3, after_NHW3 = before_NHW3[differ], after_NHW3[differ]
        jumps_N2 = np.stack([_jump(*pair) for pair in zip(before_NHW3, after_NHW3, strict=True)])
        near_NHW3 = np.stack([_shifted(*pair) for pair in zip(after_NHW3, jumps_N2, strict=True)])
        forth_NHW2, back_NHW2 = flow(before_NHW3, near_NHW3), flow(near_NHW3, before_NHW3)
        parts = (before_NHW3, after_NHW3, jumps_N2, forth_NHW2, back_NHW2)
        for at, *pair in zip(np.flatnonzero(differ), *parts, strict=True):
            flow_NYX2[at], camera_NYX2[at], moving_NYX[at] = _compare(*pair)
        moving_NYX &= ~_stays(frames_NHW3, camera_NYX2)
    return _summary(times, math.hypot(*frames_NHW3.shape[1:3]), flow_NYX2, camera_NYX2, moving_NYX)


def _jump(before_HW3: Pixels, after_HW3: Pixels) -> Array:
    """How far the whole picture moves, in pixels, if that is too far for methods of flow; else 0."""
    before_YX, after_YX = (_cells(_grey(frame_HW3), 4) for frame_HW3 in (before_HW3, after_HW3))
    window_YX = cv2.createHanningWindow(before_YX.shape[::-1], cv2.CV_32F)
    shift, _ = cv2.phaseCorrelate(before_YX, after_YX, window_YX)
    jump_2 = np.round(shift).astype(np.float32)
    x, y = np.abs(jump_2).astype(int)
    height, width = before_YX.shape
    if 4 * math.hypot(x, y) < _FAR or 2 * x >= width or 2 * y >= height:
        return np.zeros(2, np.float32)
    inner = slice(y, height - y), slice(x, width - x)
    still, moved = (
        np.abs(before_YX - other_YX)[inner].mean() for other_YX in (after_YX, _shifted(after_YX, jump_2))
    )
    return np.asarray(4 * jump_2 * (moved < _CLEARLY_BETTER * still), np.float32)


def _shifted(picture: npt.NDArray[Any], jump_2: Array) -> npt.NDArray[Any]:
    """Undo a jump; its last row or column is repeated where the picture ends."""
    if not jump_2.any():
        return picture
    back_23 = np.array([[1, 0, -jump_2[0]], [0, 1, -jump_2[1]]], np.float32)
    return np.asarray(cv2.warpAffine(picture, back_23, picture.shape[1::-1], borderMode=cv2.BORDER_REPLICATE))


def _compare(
    before_HW3: Pixels, after_HW3: Pixels, jump_2: Array, forth_HW2: Array, back_HW2: Array
) -> tuple[Array, Array, Mask]:
    """The flow of each cell, what the camera adds to it, and which cells move against the camera."""
    before_HW, after_HW = _grey(before_HW3), _grey(after_HW3)
    height, width = before_HW.shape
    places_HW2 = np.stack(np.meshgrid(np.arange(width), np.arange(height)), axis=2).astype(np.float32)
    ends_HW2 = places_HW2 + forth_HW2
    there_HW2 = cv2.remap(back_HW2, ends_HW2, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
    flow_YX2, gradient_YX = _cells(forth_HW2), _cells(_gradient(before_HW))
    missed_YX = _cells(np.linalg.norm(forth_HW2 + there_HW2, axis=2))
    agrees_YX = missed_YX < _AGREES + _AGREES_SHARE * np.linalg.norm(flow_YX2, axis=2)

    flow_YX2, places_YX2 = flow_YX2 + jump_2, _cells(places_HW2)
    homography_33 = _camera(places_YX2, flow_YX2, agrees_YX & (gradient_YX > _TEXTURE))
    error_YX = _error(before_HW, after_HW, homography_33)
    still_YX = _error(before_HW, after_HW, np.eye(3))
    inside_YX = error_YX < 255
    if error_YX[inside_YX].sum() > _BETTER * still_YX[inside_YX].sum():
        homography_33, error_YX, inside_YX = np.eye(3), still_YX, np.ones_like(inside_YX)
    camera_YX2 = cv2.perspectiveTransform(places_YX2, homography_33) - places_YX2

    noise = float(np.median(error_YX[inside_YX]))
    expected_YX = 1.5 + 2 * min(noise, 3.0) + 0.5 * gradient_YX + _LIGHT * _cells(before_HW)
    differs_YX = inside_YX & (error_YX > expected_YX)
    return flow_YX2, camera_YX2, differs_YX & ~(agrees_YX & _goes_along(flow_YX2, camera_YX2))


def _error(before_HW: Array, after_HW: Array, homography_33: npt.NDArray[np.float64]) -> Array:
    """How much each cell differs without the camera's motion; above 255 where the camera shows new places."""
    how = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
    size = before_HW.shape[::-1]
    aligned_HW = cv2.warpPerspective(after_HW, homography_33, size, flags=how, borderValue=-1e5)
    return _cells(np.abs(before_HW - aligned_HW))


def _camera(places_YX2: Array, flow_YX2: Array, usable_YX: Mask) -> npt.NDArray[np.float64]:
    """The homography that explains most of the flow; none if that is little of the picture."""
    start_M2, end_M2 = places_YX2[usable_YX], (places_YX2 + flow_YX2)[usable_YX]
    if len(start_M2) < _MIN_GROUND * usable_YX.size:
        return np.eye(3)
    homography_33, fits_M1 = cv2.findHomography(start_M2, end_M2, cv2.USAC_MAGSAC, _FITS)
    if homography_33 is None or fits_M1.sum() < _MIN_GROUND * usable_YX.size:
        return np.eye(3)
    return np.asarray(homography_33, np.float64)


def _goes_along(flow_YX2: Array, camera_YX2: Array) -> Mask:
    """Whether cells move with the camera, or in its direction at another speed, as near and far things do."""
    speed_YX = np.linalg.norm(camera_YX2, axis=2)
    direction_YX2 = camera_YX2 / np.maximum(speed_YX, 1e-6)[..., None]
    own_YX2 = flow_YX2 - camera_YX2
    along_YX = (own_YX2 * direction_YX2).sum(axis=2)
    across_YX = np.linalg.norm(own_YX2 - along_YX[..., None] * direction_YX2, axis=2)
    beyond_YX = np.maximum(along_YX - _NEARER * speed_YX, -along_YX - _FARTHER * speed_YX)
    return np.asarray(np.hypot(np.maximum(beyond_YX, 0), across_YX) < _FITS)


def _stays(frames_NHW3: Pixels, camera_NYX2: Array) -> Mask:
    """Cells with edges that stay in place while the camera travels: logos, subtitles, black bars."""
    travel_YX = np.linalg.norm(np.ptp(np.cumsum(camera_NYX2, axis=0), axis=0), axis=2)
    if travel_YX.max() < _TRAVEL:
        return np.zeros(travel_YX.shape, np.bool_)
    edges_HW = np.min([_gradient(_grey(frame_HW3)) for frame_HW3 in frames_NHW3], axis=0)
    logo_YX = _cells((edges_HW > _STAYS).astype(np.float32)) > 0.05
    near_YX = cv2.dilate(logo_YX.astype(np.uint8), np.ones((3, 3), np.uint8)) > 0
    return np.asarray(near_YX & (travel_YX > _TRAVEL))


def _summary(
    times: list[float], diagonal: float, flow_NYX2: Array, camera_NYX2: Array, moving_NYX: Mask
) -> Interval:
    """Average over the pairs, which are equally long but for a video with few frames."""
    per_second = len(flow_NYX2) / (times[-1] - times[0]) / diagonal
    length_NYX = np.linalg.norm(flow_NYX2, axis=3)
    moves_M2 = flow_NYX2[length_NYX > _FITS] / length_NYX[length_NYX > _FITS][:, None]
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
        camera_kind=_kind(camera_NYX2) if camera > _STATIC else "static",
    )


def _kind(camera_NYX2: Array) -> CameraKind:
    """What the camera's motion amounts to in the end."""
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


def _same_light(frames_NHW3: Pixels) -> Pixels:
    """All frames but the first, each as bright as the one before it."""
    light_N = [max(cv2.norm(frame_HW3), 1.0) for frame_HW3 in frames_NHW3]
    ratios = (before / after for before, after in pairwise(light_N))
    return np.stack(
        [cv2.convertScaleAbs(f_HW3, alpha=r) for f_HW3, r in zip(frames_NHW3[1:], ratios, strict=True)]
    )


def _grey(pixels_HW3: Pixels) -> Array:
    """The luminance, slightly smoothed."""
    return np.asarray(cv2.GaussianBlur(cv2.cvtColor(pixels_HW3, cv2.COLOR_RGB2GRAY), (5, 5), 1.0), np.float32)


def _gradient(grey_HW: Array) -> Array:
    """Steps of 0..255 per pixel."""
    x_HW, y_HW = (cv2.Sobel(grey_HW, cv2.CV_32F, *order, scale=1 / 8) for order in ((1, 0), (0, 1)))
    return np.asarray(cv2.magnitude(x_HW, y_HW))


def _cells(values_HW: npt.NDArray[Any], side: int = CELL) -> npt.NDArray[Any]:
    """The mean of each cell."""
    height, width = values_HW.shape[:2]
    return np.asarray(cv2.resize(values_HW, (width // side, height // side), interpolation=cv2.INTER_AREA))
