"""Find the changes in a video that come from graphics on top of the image, and are no motion of the scene.

A region of changing cells is an overlay if it behaves in one of three ways:

- It is a thin band that scrolls sideways, like a news ticker.
- It spans the frame's height and scrolls up or down, like credits.
- It is a thin band near the top or bottom that changes in place, like subtitles or a clock.

Shapes: N pairs of frames, or N + 1 frames; H, W pixels; Y, X cells of a frame; 3 is RGB.
"""

from __future__ import annotations

import cv2
import numpy as np
import numpy.typing as npt

Mask = npt.NDArray[np.bool_]
Pixels = npt.NDArray[np.uint8]

_MAX_HEIGHT = 0.22
"""The height of the thickest band, as a fraction of the frame's height."""
_MARGIN = 0.25
"""The fraction of the frame's height at the top and at the bottom in which subtitles and clocks lie."""
_MIN_IN_PLACE = 0.7
"""The fraction of a band's columns that must change at once. A travelling object changes only a few."""
_MIN_ELONGATION = 4
"""The minimum length of a ticker relative to its height, which a passing car does not reach."""
_MIN_SPAN = 0.6
"""The fraction of the frame's rows in which credits change at once."""
_MIN_MATCH = 0.6
"""The correlation with the shifted previous frame from which a region scrolls."""
_GAPS = np.ones((1, 5), np.uint8)
"""The kernel that joins the words of a line, in cells."""


def find_graphics(frames_NHW3: Pixels, moving_NYX: Mask) -> Mask:
    """Return a mask [Y, X] of the overlays among the cells that change between an interval's frames."""
    rows = moving_NYX.shape[1]
    cell = frames_NHW3.shape[1] // rows
    joined_YX = cv2.dilate(moving_NYX.any(axis=0).astype(np.uint8), _GAPS)
    count, regions_YX, boxes, _ = cv2.connectedComponentsWithStats(joined_YX)
    graphics_YX = np.zeros(joined_YX.shape, np.bool_)
    for region, (left, top, width, height, _) in zip(range(1, count), boxes[1:], strict=True):
        own_NYX = moving_NYX & (regions_YX == region)
        pixels_NHW3 = frames_NHW3[:, top * cell : (top + height) * cell, left * cell : (left + width) * cell]
        if height <= _MAX_HEIGHT * rows:
            length = own_NYX.any(axis=1).sum(axis=1).max()
            is_at_edge = top + height <= _MARGIN * rows or top >= (1 - _MARGIN) * rows
            is_overlay = (is_at_edge and length >= _MIN_IN_PLACE * own_NYX.any(axis=(0, 1)).sum()) or (
                length >= _MIN_ELONGATION * height and _scrolls_sideways(pixels_NHW3)
            )
        else:
            span = np.median(own_NYX.any(axis=2).sum(axis=1))
            is_overlay = span >= _MIN_SPAN * rows and _scrolls_sideways(pixels_NHW3.swapaxes(1, 2))
        graphics_YX |= (regions_YX == region) & is_overlay
    return graphics_YX


def _scrolls_sideways(pixels_NHW3: Pixels) -> bool:
    """Return whether the changing content of a region moves along the rows, rigidly and in one direction."""
    grey_NHW = pixels_NHW3.mean(axis=3, dtype=np.float32)
    # The median is the background, which shows through text that has no band of its own.
    text_NHW = np.diff(grey_NHW - np.median(grey_NHW, axis=0), axis=2)
    width = text_NHW.shape[2]
    waves_NHW = np.fft.rfft(text_NHW, 2 * width)
    matches_NW = np.fft.irfft((waves_NHW[1:] * waves_NHW[:-1].conj()).sum(axis=1))
    shifts_W = np.fft.fftfreq(2 * width, 1 / (2 * width))
    energy_N = (text_NHW**2).sum(axis=(1, 2))
    best_N = matches_NW.argmax(axis=1)
    overlap_N = np.maximum(0.5, 1 - np.abs(shifts_W[best_N]) / width)
    match_N = matches_NW.max(axis=1) / (overlap_N * np.sqrt(energy_N[1:] * energy_N[:-1]) + 1e-6)
    directions_N = np.sign(shifts_W[best_N]) * (match_N >= _MIN_MATCH)
    return bool(abs(directions_N.mean()) >= 0.7)
