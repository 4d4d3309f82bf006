"""Align the two images of an edit, and measure how their framing, content, tones and detail differ.

The plain difference of pixels in `pairs.py` takes a shift for a large change, and misses a gentle change of
the whole image. The measures here tell these cases apart. They are taken on the same small copies, and
`changes.py` interprets them.

Shapes: H, W pixels of the copies; 3 is the colour channels; N pixels of the overlap.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace

import cv2
import numpy as np
from PIL import Image

from nextscale.jobs.curate.edit.pairs import VISIBLE, Floats, Mask
from nextscale.jobs.curate.pictures.alignment import (
    Alignment,
    Pixels,
    estimate_alignment,
    find_features,
    warp_image,
)

_MIN_SHIFT = 0.25
"""The distance, in pixels, by which a transform must move a corner of the image to be tried."""

_MIN_OVERLAP = 0.15
"""The fraction of the result that the aligned input must cover."""

_MAX_REMAINING_ERROR = 0.8
"""The fraction of the difference between the images that may remain after a transform, if it is to count."""

_MIN_ALIGNED_AGREEMENT = 0.3
"""The `edge_agreement` that a transform must give. Unrelated images can come closer by chance."""

_SURE_INLIERS = 100
"""The number of agreeing keypoints from which the mirrored input is not tried."""

_MARGIN = 3
"""The width, in pixels, of the overlap's rim. It is ignored, because resampling mixes in what lies beyond."""

_TONE_WINDOW = 33
"""The side, in pixels, of the window over which tones are averaged. It spans several blocks of a JPEG."""

_EDGE_SIDE = 96
"""The longer side, in pixels, at which edges are compared. Brush strokes and redrawn details vanish there."""


@dataclass(frozen=True)
class Comparison:
    """The differences between the images of an edit, measured where they overlap after alignment."""

    frame_shift: float
    """The longest distance that a corner of the image moved, in diagonals. It is 0 if no transform fits."""
    content_change: float
    """The fraction of pixels that differ visibly, and by more than compression or resampling explains."""
    tone_change: float
    """The change of the local mean colour, in levels of 255, that a tenth of the pixels reach.

    Pixels that count in `content_change` are taken as equal, and the level of noise is subtracted.
    """
    detail_ratio: float
    """The result's amount of fine detail, divided by the input's. Blurring gives less than 1."""
    edge_agreement: float | None
    """The correlation of the directions of edges: 1 for the same shapes in any colours, and about 0 for
    unrelated images or a blank result. It is None if the input has no edges.
    """


def compare_images(before: Image.Image, after: Image.Image) -> Comparison:
    """Align and compare two RGB images from `working_copy`. `after` is resized to the size of `before`."""
    before_HW3 = np.asarray(before)
    after_HW3 = np.asarray(after.resize(before.size, Image.Resampling.LANCZOS))
    overlap_HW, shift = np.ones(before_HW3.shape[:2], np.bool_), 0.0
    if alignment := _find_alignment(_to_grey(before_HW3), _to_grey(after_HW3)):
        moved_HW3, covered_HW = _warp_without_rim(before_HW3, alignment)
        if (_measure_edge_agreement(moved_HW3, after_HW3, covered_HW) or 0) >= _MIN_ALIGNED_AGREEMENT:
            before_HW3, overlap_HW = moved_HW3, covered_HW
            shift = _measure_shift(alignment, overlap_HW.shape) / float(np.hypot(*before.size))
    changed_HW = _find_changed_content(before_HW3, after_HW3, overlap_HW)
    return Comparison(
        frame_shift=shift,
        content_change=float(changed_HW[overlap_HW].mean()),
        tone_change=_measure_tone_change(before_HW3, after_HW3, overlap_HW, changed_HW),
        detail_ratio=_measure_detail(after_HW3, overlap_HW) / _measure_detail(before_HW3, overlap_HW),
        edge_agreement=_measure_edge_agreement(before_HW3, after_HW3, overlap_HW),
    )


def _to_grey(image_HW3: Pixels) -> Pixels:
    return np.asarray(cv2.cvtColor(image_HW3, cv2.COLOR_RGB2GRAY), np.uint8)


def _find_alignment(before_HW: Pixels, after_HW: Pixels) -> Alignment | None:
    """Return the transform that best moves the input onto the result, or None if it fits best unmoved."""
    matched = _match_keypoints(before_HW, after_HW)
    if matched and _measure_shift(matched, after_HW.shape) < _MIN_SHIFT:
        return None
    # A soft image has too few keypoints, but the refinement still finds a small shift.
    start = matched or Alignment(np.eye(2, 3), inliers=0)
    best, least = None, _MAX_REMAINING_ERROR
    for alignment in (start, _refine_alignment(start, before_HW, after_HW)):
        moved_HW, overlap_HW = _warp_without_rim(before_HW, alignment)
        if _measure_shift(alignment, after_HW.shape) < _MIN_SHIFT or overlap_HW.mean() < _MIN_OVERLAP:
            continue
        # The square root keeps the large differences of an edited region from deciding.
        moved, unmoved = (
            float(np.sqrt(cv2.absdiff(one_HW, after_HW)[overlap_HW], dtype=np.float32).mean())
            for one_HW in (moved_HW, before_HW)
        )
        if moved < least * unmoved:
            best, least = alignment, moved / unmoved
    return best


def _match_keypoints(before_HW: Pixels, after_HW: Pixels) -> Alignment | None:
    """Estimate the transform from the input to the result by their keypoints. It may mirror the input."""
    target = find_features(after_HW)
    direct = estimate_alignment(find_features(before_HW), target)
    if direct and direct.inliers >= _SURE_INLIERS:
        return direct
    mirrored = estimate_alignment(find_features(before_HW[:, ::-1].copy()), target)
    if mirrored is None or (direct and direct.inliers >= mirrored.inliers):
        return direct
    mirror_33 = np.array([[-1, 0, before_HW.shape[1] - 1], [0, 1, 0], [0, 0, 1]])
    return replace(mirrored, matrix_23=mirrored.matrix_23 @ mirror_33)


def _refine_alignment(start: Alignment, before_HW: Pixels, after_HW: Pixels) -> Alignment:
    """Refine a transform to a fraction of a pixel, by maximising the images' correlation (OpenCV's ECC).

    The refined transform is affine, so it also fits a crop that was stretched. If the search fails, as it
    does for unrelated or blank images, `start` is returned.
    """
    inverse_23 = cv2.invertAffineTransform(start.matrix_23).astype(np.float32)
    inner_HW = _remove_rim(np.ones(before_HW.shape, np.bool_)).astype(np.uint8)
    stop = (cv2.TERM_CRITERIA_COUNT | cv2.TERM_CRITERIA_EPS, 30, 1e-4)
    with suppress(cv2.error):
        _, found_23 = cv2.findTransformECC(
            after_HW, before_HW, inverse_23, cv2.MOTION_AFFINE, stop, inner_HW, 3
        )
        return replace(start, matrix_23=cv2.invertAffineTransform(found_23).astype(np.float64))
    return start


def _measure_shift(alignment: Alignment, shape: tuple[int, ...]) -> float:
    """Return the longest distance, in pixels, by which a transform moves a corner of an image."""
    height, width = shape
    corners_34 = np.array([[0, width, 0, width], [0, 0, height, height], [1, 1, 1, 1]])
    return float(np.linalg.norm(alignment.matrix_23 @ corners_34 - corners_34[:2], axis=0).max())


def _warp_without_rim(image_HW: Pixels, alignment: Alignment) -> tuple[Pixels, Mask]:
    """Transform a greyscale or colour image within its own frame. Also return the overlap without its rim."""
    moved_HW, overlap_HW = warp_image(image_HW, alignment, (image_HW.shape[1], image_HW.shape[0]))
    return moved_HW, _remove_rim(overlap_HW)


def _remove_rim(mask_HW: Mask) -> Mask:
    square = np.ones((2 * _MARGIN + 1,) * 2, np.uint8)
    return np.asarray(cv2.erode(mask_HW.astype(np.uint8), square, borderValue=(0,)), np.bool_)


def _find_changed_content(before_HW3: Pixels, after_HW3: Pixels, overlap_HW: Mask) -> Mask:
    """Return a mask of the pixels that differ visibly, and by more than the noise of the whole image.

    Compression and resampling leave errors that alternate in sign, so they shrink when the difference is
    smoothed. Colour is smoothed more than luminance, because codecs store it at a lower resolution.
    """
    old_HW3, new_HW3 = (cv2.cvtColor(one, cv2.COLOR_RGB2YCrCb) for one in (before_HW3, after_HW3))
    difference_HW3 = (new_HW3.astype(np.float32) - old_HW3) * overlap_HW[..., None]
    luma_HW = np.abs(cv2.GaussianBlur(difference_HW3[..., 0], (0, 0), 1.2))
    chroma_HW = np.maximum(*(np.abs(cv2.GaussianBlur(difference_HW3[..., n], (0, 0), 2.5)) for n in (1, 2)))
    # A step of chroma changes red or blue by about one and a half times as much.
    smooth_HW = np.maximum(luma_HW, 1.5 * chroma_HW)
    # Noise is spread over the image, and a small edit is not. So a clean pair keeps even a faint, thin edit.
    limit = np.clip(2.5 * np.quantile(smooth_HW[overlap_HW], 0.98), VISIBLE / 2, VISIBLE)
    is_visible_HW = np.maximum.reduce(cv2.split(cv2.absdiff(before_HW3, after_HW3))) > VISIBLE
    return np.asarray(is_visible_HW & (smooth_HW > limit))


def _measure_tone_change(before_HW3: Pixels, after_HW3: Pixels, overlap_HW: Mask, changed_HW: Mask) -> float:
    """Compute `Comparison.tone_change`, given the mask of the changed content."""
    difference_HW3 = (after_HW3.astype(np.float32) - before_HW3) * (overlap_HW & ~changed_HW)[..., None]
    means_HW3 = np.abs(cv2.blur(difference_HW3, (_TONE_WINDOW, _TONE_WINDOW)))
    level = np.quantile(np.maximum.reduce(cv2.split(means_HW3))[overlap_HW], 0.9)
    # Strong compression also shifts the mean colours, by about as much as its noise.
    noise = np.abs(difference_HW3 - cv2.blur(difference_HW3, (5, 5)))[overlap_HW].mean()
    return max(0.0, float(level - noise))


def _measure_detail(image_HW3: Pixels, overlap_HW: Mask) -> float:
    """Return the mean absolute Laplacian of the luminance, plus 0.1 so that the result is never 0."""
    return float(np.abs(cv2.Laplacian(_to_grey(image_HW3), cv2.CV_32F))[overlap_HW].mean()) + 0.1


def _measure_edge_agreement(before_HW3: Pixels, after_HW3: Pixels, overlap_HW: Mask) -> float | None:
    """Compute `Comparison.edge_agreement`."""
    factor = _EDGE_SIDE / max(overlap_HW.shape)
    height, width = (max(1, round(factor * side)) for side in overlap_HW.shape)
    old_HW3, new_HW3, covered_HW = (
        np.asarray(cv2.resize(one.astype(np.float32), (width, height), interpolation=cv2.INTER_AREA))
        for one in (before_HW3, after_HW3, overlap_HW)
    )
    old_N2, new_N2 = (_find_edge_directions(one)[covered_HW > 0.5] for one in (old_HW3, new_HW3))
    # Without their means, two landscapes do not agree merely because most of their edges are horizontal.
    old_N2, new_N2 = old_N2 - old_N2.mean(axis=0), new_N2 - new_N2.mean(axis=0)
    if old_N2.std() < 0.05:
        return None
    return float((old_N2 * new_N2).mean() / (old_N2.std() * new_N2.std() + 1e-6))


def _find_edge_directions(image_HW3: Floats) -> Floats:
    """Return a vector for each pixel, of shape (H, W, 2), from the image's structure tensor.

    The vector's angle is twice the direction of the edge, so inverting the colours does not change it. Its
    length is near 1 at any clear edge, whatever the contrast, and near 0 in a flat area.
    """
    x_HW3, y_HW3 = (cv2.Scharr(image_HW3, cv2.CV_32F, *order, scale=1 / 32) for order in ((1, 0), (0, 1)))
    products = (x_HW3**2 - y_HW3**2, 2 * x_HW3 * y_HW3, x_HW3**2 + y_HW3**2)
    cosine_HW, sine_HW, energy_HW = (cv2.GaussianBlur(one.sum(axis=2), (0, 0), 1) for one in products)
    length_HW = energy_HW + 0.3 * energy_HW.mean() + 1
    return np.asarray(np.dstack([cosine_HW / length_HW, sine_HW / length_HW]), np.float32)
