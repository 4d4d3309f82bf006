"""The colours that the other modules share."""

from __future__ import annotations

import numpy as np
from PIL import Image

COLORS = {"red": (200, 40, 40), "green": (40, 160, 60), "blue": (40, 70, 200)}


def share(image: Image.Image, color: str) -> float:
    """The share of the pixels in which this colour's channel is clearly the brightest."""
    pixels_hw3 = np.asarray(image, np.int16)
    channel = list(COLORS).index(color)
    others_hw = np.delete(pixels_hw3, channel, axis=2).max(axis=2)
    return float((pixels_hw3[..., channel] > others_hw + 30).mean())
