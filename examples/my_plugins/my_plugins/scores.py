"""A filter, and a captioner."""

from __future__ import annotations

from PIL import Image

from my_plugins.colors import COLORS, share


def color_share(images: list[Image.Image], color: str = "blue") -> list[float]:
    """How much of each image has a colour, from 0 to 1."""
    return [share(image, color) for image in images]


class Captioner:
    """Names the main colour. A class is built once for each worker: this is the place to load a model."""

    def __init__(self, template: str = "{caption}, mostly {color}") -> None:
        self.template = template

    def __call__(self, images: list[Image.Image], captions: list[str]) -> list[str]:
        """A new caption for each image, given the source's."""
        colors = [max(COLORS, key=lambda color: share(image, color)) for image in images]
        pairs = zip(captions, colors, strict=True)
        return [self.template.format(caption=caption, color=color) for caption, color in pairs]
