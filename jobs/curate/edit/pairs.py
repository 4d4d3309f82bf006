"""Compare the images before and after an edit: how much changed, where, and how well the rest is preserved.

Both images are measured as copies of at most 256 pixels a side, so the numbers depend little on resolution
and every pair costs the same. No thresholds are applied here.

Shapes: H, W pixels of the copies; 3 is RGB.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import cv2
import imagehash
import numpy as np
import numpy.typing as npt
from PIL import Image

from nextscale.model.images.encoding import encode_image

SIDE = 256
"""The longer side, in pixels, of the downscaled copies that are measured. Smaller images are not enlarged."""

VISIBLE = 24
"""The channel difference (0..255) above which a pixel counts as visibly changed. JPEG noise stays below it.
"""

MAX_DECIBELS = 100.0
"""The upper limit of the PSNR in decibels, which is reported for identical pixels."""

THUMBNAIL_SIDE = 128

Floats = npt.NDArray[np.float32]
Mask = npt.NDArray[np.bool_]


@dataclass(frozen=True)
class PairScores:
    """The measurements that compare an image before and after an edit.

    `changed` is the fraction of pixels that differ visibly. `left`, `top`, `right` and `bottom` are the
    bounding box of these pixels, as fractions of the sides, and are all 0 if nothing differs. `ssim` and
    `psnr` (in decibels) cover the pixels outside the changed region and its surroundings, and are None if
    there are no such pixels. `hash_distance` is the Hamming distance between the 64-bit perceptual hashes.
    """

    changed: float
    left: float
    top: float
    right: float
    bottom: float
    ssim: float | None
    psnr: float | None
    hash_distance: int


def working_copy(picture: Image.Image) -> Image.Image:
    """Return a copy of an image, downscaled to at most `SIDE` pixels a side, for measuring."""
    small = picture.copy()
    small.thumbnail((SIDE, SIDE), Image.Resampling.LANCZOS, reducing_gap=3.0)
    return small


def measure_pair(before: Image.Image, after: Image.Image) -> PairScores:
    """Measure the changed region between two downscaled images, and the SSIM and PSNR of the rest.

    `after` is first resized to the size of `before`.
    """
    if after.size != before.size:
        after = after.resize(before.size, Image.Resampling.LANCZOS)
    before_HW3, after_HW3 = np.asarray(before, np.float32), np.asarray(after, np.float32)
    own_HW = _largest_difference(before_HW3, after_HW3)
    around_HW = _largest_difference(cv2.blur(before_HW3, (3, 3)), cv2.blur(after_HW3, (3, 3)))
    changed_HW = np.minimum(own_HW, around_HW) > VISIBLE  # Single specks of noise do not count.
    left, right = _extent(np.any(changed_HW, axis=0))
    top, bottom = _extent(np.any(changed_HW, axis=1))
    # Resampling and compression blur an edit's edge into its surroundings.
    kept_HW = cv2.dilate(changed_HW.astype(np.uint8), np.ones((9, 9), np.uint8)) == 0
    ssim: float | None = None
    psnr: float | None = None
    if kept_HW.any():
        grey = [cv2.cvtColor(pixels, cv2.COLOR_RGB2GRAY) for pixels in (before_HW3, after_HW3)]
        ssim = float(ssim_map(*grey)[kept_HW].mean())
        error = float(np.mean((before_HW3[kept_HW] - after_HW3[kept_HW]) ** 2))
        psnr = min(MAX_DECIBELS, 10 * np.log10(255**2 / error)) if error else MAX_DECIBELS
    distance = int(imagehash.phash(before) - imagehash.phash(after))
    return PairScores(float(changed_HW.mean()), left, top, right, bottom, ssim, psnr, distance)


def _largest_difference(one_HW3: npt.NDArray[Any], other_HW3: npt.NDArray[Any]) -> npt.NDArray[np.float32]:
    """Return each pixel's largest absolute difference in any channel."""
    # This is many times faster than `max` along the short last axis.
    difference_3HW = np.ascontiguousarray(np.moveaxis(np.abs(one_HW3 - other_HW3), 2, 0))
    return np.asarray(difference_3HW.max(axis=0), np.float32)


def _extent(changed_N: Mask) -> tuple[float, float]:
    """Return the start and the end of the changed pixels along one axis, as fractions of its length."""
    places = np.flatnonzero(changed_N)
    if not len(places):
        return 0.0, 0.0
    return float(places[0] / len(changed_N)), float((places[-1] + 1) / len(changed_N))


def ssim_map(one_HW: Floats, other_HW: Floats) -> Floats:
    """Compute the per-pixel structural similarity (SSIM) of two luminance images with values in 0..255.

    The parameters follow Wang et al. (2004): a Gaussian window of 11 x 11 pixels with sigma 1.5, K1 0.01 and
    K2 0.03.
    """

    def mean(values_HW: Floats) -> Floats:
        return np.asarray(cv2.GaussianBlur(values_HW, (11, 11), 1.5), np.float32)

    c1, c2 = (0.01 * 255) ** 2, (0.03 * 255) ** 2
    mean1_HW, mean2_HW = mean(one_HW), mean(other_HW)
    variance1_HW = mean(one_HW * one_HW) - mean1_HW**2
    variance2_HW = mean(other_HW * other_HW) - mean2_HW**2
    covariance_HW = mean(one_HW * other_HW) - mean1_HW * mean2_HW
    light_HW = (2 * mean1_HW * mean2_HW + c1) / (mean1_HW**2 + mean2_HW**2 + c1)
    return np.asarray(light_HW * (2 * covariance_HW + c2) / (variance1_HW + variance2_HW + c2), np.float32)


def thumbnail(picture: Image.Image) -> bytes:
    """Encode a small JPEG thumbnail of an image."""
    copy = picture.copy()
    copy.thumbnail((THUMBNAIL_SIDE, THUMBNAIL_SIDE))
    # Without chroma subsampling, small shapes keep their colours.
    return encode_image(copy, "JPEG", quality=88, subsampling=0)
