"""Resize an image to a model's size, by cropping or by padding it."""

from __future__ import annotations

import numpy as np
from PIL import Image, ImageOps

from nextscale.model.scales import ScaleSchedule

BACKGROUND_TOLERANCE = 4
"""The tolerance in 8-bit values within which a background counts as one colour. JPEG adds a little noise."""


def fit(image: Image.Image, width: int, height: int) -> Image.Image:
    """Resize an image (Lanczos) so that it covers `width` x `height` pixels, and crop the centre."""
    return ImageOps.fit(image, (width, height), Image.Resampling.LANCZOS)


def fit_to(image: Image.Image, schedule: ScaleSchedule) -> Image.Image:
    """Resize an RGB image to the pixel size of a scale schedule.

    The image is padded with its background colour if the schedule allows padding and the background is plain.
    Otherwise, it is centre-cropped by `fit`.
    """
    if schedule.pad and (colour := _background(image)):
        # Each side keeps at least one pixel, even if it would round to zero.
        scale = min(schedule.width / image.width, schedule.height / image.height)
        width, height = (max(1, round(side * scale)) for side in image.size)
        padded = Image.new("RGB", (schedule.width, schedule.height), colour)
        place = (schedule.width - width) // 2, (schedule.height - height) // 2
        padded.paste(image.resize((width, height), Image.Resampling.LANCZOS), place)
        return padded
    return fit(image, schedule.width, schedule.height)


def _background(image: Image.Image) -> tuple[int, ...] | None:
    """Return the colour that at least three corners of an image share, or None if there is none."""
    corners = np.array([image.getpixel((x, y)) for x in (0, -1) for y in (0, -1)])
    median = np.median(corners, axis=0)
    is_plain = (np.abs(corners - median).max(axis=1) <= BACKGROUND_TOLERANCE).sum() >= 3
    return tuple(map(int, median)) if is_plain else None
