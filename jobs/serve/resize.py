"""Images in the size that a client asks for, from a model that has only a few. Loads no torch."""

from __future__ import annotations

import math

from PIL import Image, ImageOps

from nextscale.jobs.generation.input_frame import border_colour
from nextscale.jobs.serve.settings import Trained
from nextscale.model.scales import nearest

Size = tuple[int, int]

_MOST_CROPPED = 0.05
"""Aspect ratios that differ by less, as a log ratio, are cropped; others would lose content."""


def level_for(trained: Trained, size: Size | None) -> str:
    """A level that has exactly this size, or else the model's own."""
    if size is None:
        return trained.level
    for name in (trained.level, *trained.levels):
        schedule = nearest(trained.levels[name].schedules(), *size)
        if (schedule.width, schedule.height) == size:
            return name
    return trained.level


def resizing(own: Size, asked: Size) -> str:
    """What `resized` does, in words."""
    how = "scaled and padded" if needs_padding(own, asked) else "scaled"
    return "size: generated at {}x{}, then {} to {}x{}".format(*own, how, *asked)


def resized(image: Image.Image, size: Size | None) -> Image.Image:
    """An RGB image in a size; another aspect ratio is padded with the median colour of its border."""
    if size is None or size == image.size:
        return image
    if not needs_padding(image.size, size):
        return ImageOps.fit(image, size, Image.Resampling.LANCZOS)
    canvas = Image.new("RGB", size, border_colour(image))
    scale = min(canvas.width / image.width, canvas.height / image.height)
    width, height = (max(1, round(side * scale)) for side in image.size)
    place = (canvas.width - width) // 2, (canvas.height - height) // 2
    canvas.paste(image.resize((width, height), Image.Resampling.LANCZOS), place)
    return canvas


def needs_padding(own: Size, asked: Size) -> bool:
    """Whether two sizes have clearly different aspect ratios."""
    return abs(math.log(own[0] * asked[1] / (own[1] * asked[0]))) > _MOST_CROPPED
