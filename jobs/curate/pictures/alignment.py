"""Align two images that show the same content at another position, scale or rotation.

`find_features` describes one image by ORB keypoints (Rublee et al., 2011). `estimate_alignment` matches the
keypoints of two images, and fits a similarity transform to the matches with RANSAC. `warp_image` applies the
transform, so that the images can be compared pixel by pixel. A mirrored image aligns only after the caller
has mirrored it back.

Callers pass small copies, of about 256 pixels a side; each step then takes a few milliseconds. The results
are deterministic, because OpenCV's RANSAC starts every call from the same seed.

Shapes: H, W pixels; N keypoints; M matches. A point is (x, y), in pixels.
"""

from __future__ import annotations

from dataclasses import dataclass

import cv2
import numpy as np
import numpy.typing as npt

MAX_KEYPOINTS = 400
"""The maximum number of keypoints per image. Matching two images takes time in proportion to its square."""

MIN_INLIERS = 12
"""The fewest matches that must agree on a transform. Unrelated photos rarely have as many by chance."""

MAX_SCALE = 4.0
"""The largest factor by which a transform may enlarge or shrink an image."""

_PATCH = 15
"""The side, in pixels, of the patch that describes a keypoint. ORB's usual 31 is large for small images."""

Pixels = npt.NDArray[np.uint8]
Rows = npt.NDArray[np.intp]


@dataclass(frozen=True)
class Features:
    """An image's keypoints: their positions, and a binary descriptor of 32 bytes for each."""

    points_N2: npt.NDArray[np.float32]
    descriptors_N32: npt.NDArray[np.uint8]


@dataclass(frozen=True)
class Alignment:
    """A transform from the points of a source image to the points of a target image.

    `matrix_23` maps (x, y, 1) to (x, y). `inliers` is the number of matched keypoints that agree with it.
    """

    matrix_23: npt.NDArray[np.float64]
    inliers: int

    @property
    def scale(self) -> float:
        """The factor by which the transform enlarges lengths."""
        return float(np.sqrt(abs(np.linalg.det(self.matrix_23[:, :2]))))


def find_features(grey_HW: Pixels) -> Features:
    """Find the strongest keypoints of a greyscale image. A tiny image, or one without texture, has none."""
    if min(grey_HW.shape) > 2 * _PATCH:
        # The low threshold for corners finds keypoints in soft and dark photos too.
        detector = cv2.ORB.create(MAX_KEYPOINTS, edgeThreshold=_PATCH, patchSize=_PATCH, fastThreshold=7)
        keypoints, descriptors_N32 = detector.detectAndCompute(grey_HW, None)
        if keypoints:
            # ORB keeps all corners that tie with the last one, and a regular pattern has thousands.
            points_N2 = np.asarray(cv2.KeyPoint.convert(keypoints[:MAX_KEYPOINTS]), np.float32)
            return Features(points_N2, np.asarray(descriptors_N32[:MAX_KEYPOINTS], np.uint8))
    return Features(np.empty((0, 2), np.float32), np.empty((0, 32), np.uint8))


def estimate_alignment(source: Features, target: Features) -> Alignment | None:
    """Estimate the shift, rotation and uniform scale that move a source image onto a target image.

    The estimate is accurate to about a pixel. It shows only that some parts of the images match, such as a
    shared logo, so compare the pixels before concluding that the images are the same.

    Returns:
        None if fewer than `MIN_INLIERS` matches agree on a transform, or if its scale is beyond `MAX_SCALE`.
    """
    if min(len(source.points_N2), len(target.points_N2)) < MIN_INLIERS:
        return None
    sources_M, targets_M = match_descriptors(source.descriptors_N32, target.descriptors_N32)
    if len(sources_M) < MIN_INLIERS:
        return None
    matrix_23, is_inlier_N1 = cv2.estimateAffinePartial2D(
        source.points_N2[sources_M], target.points_N2[targets_M]
    )
    if matrix_23 is None:
        return None
    alignment = Alignment(np.asarray(matrix_23, np.float64), int(np.count_nonzero(is_inlier_N1)))
    is_plausible = alignment.inliers >= MIN_INLIERS and 1 / MAX_SCALE <= alignment.scale <= MAX_SCALE
    return alignment if is_plausible else None


def match_descriptors(source_N32: Pixels, target_N32: Pixels) -> tuple[Rows, Rows]:
    """Return the rows [M] of the descriptors that are each other's nearest by Hamming distance.

    The matches are those of OpenCV's `BFMatcher` with `crossCheck`, which is several times slower.
    """
    distances_NN = np.zeros((len(source_N32), len(target_N32)), np.uint16)
    words = (np.ascontiguousarray(one).view(np.uint64).T.copy() for one in (source_N32, target_N32))
    for source_N, target_N in zip(*words, strict=True):
        distances_NN += np.bitwise_count(source_N[:, None] ^ target_N)
    nearest_N = distances_NN.argmin(axis=1)
    sources_M = np.flatnonzero(distances_NN.argmin(axis=0)[nearest_N] == np.arange(len(nearest_N)))
    return sources_M, nearest_N[sources_M]


def warp_image(
    source_HW: Pixels, alignment: Alignment, size: tuple[int, int]
) -> tuple[Pixels, npt.NDArray[np.bool_]]:
    """Move a greyscale or colour source image into the frame of a target whose (width, height) is `size`.

    Returns:
        The moved image, and the overlap: a mask of the target's pixels that the source covers. Outside the
        overlap, the moved image repeats its edge.
    """
    matrix_23 = alignment.matrix_23
    moved_HW = cv2.warpAffine(source_HW, matrix_23, size, None, cv2.INTER_CUBIC, cv2.BORDER_REPLICATE)
    overlap_HW = cv2.warpAffine(
        np.ones(source_HW.shape[:2], np.uint8), matrix_23, size, None, cv2.INTER_NEAREST
    )
    return np.asarray(moved_HW, np.uint8), np.asarray(overlap_HW, np.bool_)
