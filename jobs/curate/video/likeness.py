"""Compare the thumbnails of frames after compensating for motion, to tell motion from a change of shot.

Motion moves an image's details, whereas a transition replaces them. Optical flow therefore brings the
details of two frames of one shot into line, but not those of two shots.

Shapes: H, W pixels of a thumbnail; Y, X cells of a thumbnail.
"""

from __future__ import annotations

from functools import cached_property
from typing import Any

import cv2
import numpy as np
import numpy.typing as npt

from nextscale.jobs.common.media.videos import Frame

Array = npt.NDArray[np.float32]

_WIDTH, _HEIGHT, _CELL = 96, 64, 8
_PLACES_HW2 = np.stack(np.meshgrid(np.arange(_WIDTH), np.arange(_HEIGHT)), axis=2).astype(np.float32)

MIN_LIKENESS = 0.5
"""The likeness from which two frames show the same image. Optical flow gives unrelated frames up to 0.4."""

_NOISE = 1.0
"""The variance that noise and compression alone give the details of a cell, in squared grey levels."""


class Thumbnail:
    """A frame reduced to a small grey image. Its derived images are computed when they are first needed."""

    def __init__(self, frame: Frame) -> None:
        grey_hw = cv2.cvtColor(frame.pixels_hw3, cv2.COLOR_RGB2GRAY)
        self.time = frame.time
        self.grey_hw: Array = cv2.resize(grey_hw, (_WIDTH, _HEIGHT), interpolation=cv2.INTER_AREA).astype(
            np.float32
        )

    @cached_property
    def cells_yx(self) -> Array:
        """The mean grey level of each cell."""
        return average_cells(self.grey_hw)

    @cached_property
    def details_hw(self) -> Array:
        """The edges and textures: the image without its smooth shading and its finest noise."""
        fine_HW, coarse_HW = (cv2.GaussianBlur(self.grey_hw, (0, 0), sigma) for sigma in (0.7, 2.0))
        return np.asarray(fine_HW - coarse_HW, np.float32)

    @cached_property
    def energy_yx(self) -> Array:
        """The variance of the details in each cell."""
        return average_cells(self.details_hw**2)

    @cached_property
    def standardised_hw(self) -> npt.NDArray[np.uint8]:
        """The image with a fixed mean and contrast, so that optical flow ignores changes of the light."""
        mean, spread = (float(one[0, 0]) for one in cv2.meanStdDev(self.grey_hw))
        return np.asarray(np.clip(128 + (self.grey_hw - mean) * (45 / max(spread, 4.0)), 0, 255), np.uint8)


class Aligner:
    """A comparison of thumbnails by OpenCV's DIS optical flow. One object must not be shared by threads."""

    def __init__(self) -> None:
        self._flow: Any = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST)
        self._flow.setFinestScale(1)

    def align(self, moved: Thumbnail, fixed: Thumbnail) -> Array:
        """Return the details of `moved`, warped to the places where they are in `fixed` [H, W]."""
        flow_HW2 = self._flow.calc(fixed.standardised_hw, moved.standardised_hw, None)
        return np.asarray(cv2.remap(moved.details_hw, _PLACES_HW2 + flow_HW2, None, cv2.INTER_LINEAR))

    def measure_likeness(self, one: Thumbnail, other: Thumbnail) -> float:
        """Return the correlation of two frames' aligned details, which is near 1 within a shot."""
        # The flow of a large moving object spills over into the background, which matches in place.
        return correlate(one.details_hw, self.align(other, one), other.details_hw)


def correlate(one_HW: Array, *others_HW: Array) -> float:
    """Return the correlation of two images' details, averaged over the cells in which either has texture.

    With several `others_HW`, each cell takes its best correlation. The cells count equally, so that the
    strong edges of a logo or of black bars do not decide the result.
    """
    one_YX, others_YX = average_cells(one_HW**2), [average_cells(other_HW**2) for other_HW in others_HW]
    correlations_YX = [
        average_cells(one_HW * other_HW) / np.sqrt(one_YX * other_YX + 1e-3)
        for other_HW, other_YX in zip(others_HW, others_YX, strict=True)
    ]
    return _average_textured(np.max(correlations_YX, axis=0), np.maximum(one_YX, others_YX[0]))


def fit_mix(middle_HW: Array, old_HW: Array, new_HW: Array) -> tuple[float, float]:
    """Explain each cell of an image's details as a weighted mean of two other images' aligned details.

    Returns:
        The fraction of the variance that is explained, and the weight of the new image. Both are averaged
        over the cells.
    """
    step_HW, rest_HW = new_HW - old_HW, middle_HW - old_HW
    step_YX, along_YX = average_cells(step_HW**2), average_cells(step_HW * rest_HW)
    weight_YX = np.clip(along_YX / (step_YX + 1e-3), 0, 1)
    error_YX = average_cells(rest_HW**2) - 2 * weight_YX * along_YX + weight_YX**2 * step_YX
    energy_YX = average_cells(middle_HW**2)
    explained_YX = np.maximum(0, 1 - error_YX / (energy_YX + 1e-3))
    return _average_textured(explained_YX, energy_YX), _average_textured(weight_YX, step_YX)


def average_cells(values_HW: Array) -> Array:
    """Average a thumbnail's values in each cell [Y, X]."""
    return np.asarray(
        cv2.resize(values_HW, (_WIDTH // _CELL, _HEIGHT // _CELL), interpolation=cv2.INTER_AREA)
    )


def _average_textured(values_YX: Array, energy_YX: Array) -> float:
    """Average the cells' values, giving little weight to the cells that have only noise."""
    weights_YX = energy_YX / (energy_YX + _NOISE)
    return float((values_YX * weights_YX).sum() / (weights_YX.sum() + 1e-6))
