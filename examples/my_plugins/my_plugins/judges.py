"""A reward for GRPO, and a benchmark."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from PIL import Image

from my_plugins.colors import COLORS, share


def more_color(images: list[Image.Image], prompts: list[str]) -> list[float]:
    """A reward: how much of each image has the colours that its prompt names."""
    return [
        sum(share(image, color) for color in COLORS if color in prompt.split())
        for image, prompt in zip(images, prompts, strict=True)
    ]


class RightColor:
    """A benchmark: whether the colour that was asked for is the main one."""

    def __init__(self, shapes: tuple[str, ...] = ("circle", "star")) -> None:
        self.shapes = shapes

    def prompts(self) -> Iterator[dict[str, Any]]:
        """Each `group` gets a row in the report. All keys come back as `metadata`."""
        for shape in self.shapes:
            for color in COLORS:
                yield {"prompt": f"a {color} {shape}", "group": shape, "color": color}

    def __call__(
        self, images: list[Image.Image], _prompts: list[str], metadata: list[dict[str, Any]]
    ) -> list[bool]:
        """A verdict for each image."""
        return [
            all(share(image, row["color"]) > share(image, other) for other in COLORS.keys() - {row["color"]})
            for image, row in zip(images, metadata, strict=True)
        ]
