"""Deliver images in the size that a client requests, although a model generates only a few sizes.

This module does not import torch.
"""

from __future__ import annotations

import math

from PIL import Image, ImageOps

from nextscale.model.inference.input_frame import border_colour
from nextscale.model.inference.settings import Trained
from nextscale.model.scales import nearest

Size = tuple[int, int]

_MAX_CROPPED_LOG_RATIO = 0.05
"""The largest difference between aspect ratios, as a log ratio, that is resolved by cropping.

Larger differences are padded, because cropping would lose content.
"""


def level_for(trained: Trained, size: Size | None) -> str:
    """Return the name of a resolution level that generates exactly this size, or else the default level."""
    if size is None:
        return trained.level
    for name in (trained.level, *trained.levels):
        schedule = nearest(trained.levels[name].schedules(), *size)
        if (schedule.width, schedule.height) == size:
            return name
    return trained.level


def describe_resize(own: Size, asked: Size) -> str:
    """Return the response's note on how an image was resized from the size `own` to the size `asked`."""
    how = "scaled and padded" if needs_padding(own, asked) else "scaled"
    return "size: generated at {}x{}, then {} to {}x{}".format(*own, how, *asked)


def resize_to(image: Image.Image, size: Size | None) -> Image.Image:
    """Resize an RGB image to `size`.

    If the aspect ratios differ slightly, the image is cropped. If they differ more, it is padded with the
    median colour of its border.
    """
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
    """Return whether the aspect ratios of two sizes differ too much for cropping, by over about 5%."""
    return abs(math.log(own[0] * asked[1] / (own[1] * asked[0]))) > _MAX_CROPPED_LOG_RATIO
