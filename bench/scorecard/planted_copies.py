"""Alter photos as people do who repost them, and recolour objects, for the scorecard's part `copies`."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
from PIL import Image, ImageDraw, ImageEnhance, ImageFont, ImageOps

Rng = np.random.Generator
Change = Callable[[Image.Image, Rng], Image.Image]


def mirror(image: Image.Image, _rng: Rng) -> Image.Image:
    """Mirror an image from left to right."""
    return ImageOps.mirror(image)


def crop(image: Image.Image, rng: Rng, fraction: float = 0.1) -> Image.Image:
    """Remove a fraction of the width, the height or both: evenly, at one side, or split at random."""
    cut_x, cut_y = ((fraction, fraction), (fraction, fraction), (fraction, 0), (0, fraction))[rng.integers(4)]
    left, top = (cut * rng.choice([0, 0.5, 1, rng.random()]) for cut in (cut_x, cut_y))
    box = np.array([left, top, left + 1 - cut_x, top + 1 - cut_y]) * (image.size * 2)
    return image.crop(tuple(box))


def frame(image: Image.Image, rng: Rng) -> Image.Image:
    """Add a plain frame, a double frame, a letterbox, or an instant photo's frame with writing."""
    thickness = round(min(image.size) * rng.uniform(0.03, 0.15))
    colour = ("white", "black", tuple(rng.integers(256, size=3).tolist()))[rng.integers(3)]
    style = rng.choice(["plain", "double", "letterbox", "instant"])
    if style == "double":
        image = ImageOps.expand(image, thickness // 3, "goldenrod")
    side = 0 if style == "letterbox" else thickness
    bottom = thickness + 24 * (style == "instant")
    framed = ImageOps.expand(image, (side, thickness, side, bottom), colour)
    if style == "instant":
        font = ImageFont.load_default(16)
        ImageDraw.Draw(framed).text((side, framed.height - 24), "Summer 2009", "grey", font)
    return framed


def watermark(image: Image.Image, rng: Rng) -> Image.Image:
    """Write two half-transparent words over an image."""
    marked, font = image.copy(), ImageFont.load_default(image.width // 10)
    position = image.width * rng.uniform(0, 0.4), image.height * rng.uniform(0.1, 0.8)
    ImageDraw.Draw(marked).text(position, "stock photo", "white", font)
    return Image.blend(image, marked, 0.5)


def repost(image: Image.Image, rng: Rng) -> Image.Image:
    """Mirror, crop, resize and slightly brighten or darken an image."""
    image = ImageOps.scale(crop(mirror(image, rng), rng), rng.uniform(0.6, 1.5))
    return ImageEnhance.Brightness(image).enhance(rng.uniform(0.95, 1.05))


def recolour(image: Image.Image, rng: Rng) -> Image.Image:
    """Turn an image's hues by a sixth to a half of the colour circle, which gives a colour variant."""
    hue, *others = image.convert("HSV").split()
    step = int(rng.integers(43, 129))
    return Image.merge("HSV", [hue.point(lambda value: (value + step) % 256), *others]).convert("RGB")


COPIES: dict[str, Change] = {
    "mirrored": mirror,
    "cropped by a tenth": crop,
    "framed": frame,
    "cropped by a quarter": lambda image, rng: crop(image, rng, 0.25),
    "cropped to a square": lambda image, _: ImageOps.fit(image, (min(image.size),) * 2),
    "watermarked": watermark,
    "mirrored, cropped, resized and brightened": repost,
}
"""The changes that leave an image a copy, by name."""
