"""Keep the frame of an input image: pad it to an aspect ratio that the model has, and crop results back."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np
from PIL import Image

from nextscale.model.scales import ScaleSchedule, nearest

Box = tuple[int, int, int, int]
"""Left, top, right and bottom, in pixels."""

_CONTEXT = 1.25
"""How many times a mask's shorter side a window around it spans."""


@dataclass(frozen=True)
class Frame:
    """An RGB or RGBA image, centred on the canvas of a schedule, and optionally its mask of mode `1`."""

    image: Image.Image
    schedule: ScaleSchedule
    mask: Image.Image | None = None
    window: Box | None = None
    """With a mask: the part of the image that fills the canvas. It may reach beyond the image."""

    @classmethod
    def around_mask(cls, image: Image.Image, schedules: Sequence[ScaleSchedule], mask: Image.Image) -> Self:
        """With the mask in the middle of the canvas, where a model puts the subject of a prompt."""
        left, top, right, bottom = mask.getbbox() or (0, 0, *mask.size)
        least = min(round(_CONTEXT * min(right - left, bottom - top)), max(image.size))
        width, height = max(right - left, least), max(bottom - top, least)
        schedule = nearest(schedules, width, height)
        scale = max(width / schedule.width, height / schedule.height)
        width, height = round(scale * schedule.width), round(scale * schedule.height)
        x, y = (left + right - width) // 2, (top + bottom - height) // 2
        return cls(image, schedule, mask, (x, y, x + width, y + height))

    def padded(self) -> Image.Image:
        """The canvas in RGB; what the image leaves free has the median colour of its border."""
        image = on_white(self.image)
        return self._on_canvas(image, border_colour(image), Image.Resampling.LANCZOS)

    def padded_mask(self) -> Image.Image:
        """The masked share of each pixel of the canvas, in mode `L`."""
        assert self.mask is not None
        return self._on_canvas(self.mask.convert("L"), 0, Image.Resampling.BOX)

    def restore(self, generated: Image.Image) -> Image.Image:
        """A generated canvas without the padding; with a mask, its masked part in a copy of the image."""
        zoom = generated.width / self.schedule.width  # a diffusion decoder may enlarge
        left, top, right, bottom = (round(at * zoom) for at in self._place)
        cropped = generated.crop((left, top, right, bottom))
        if self.mask is None:
            return cropped
        restored, resized = self.image.copy(), cropped.resize(_size(self._shown), Image.Resampling.LANCZOS)
        restored.paste(resized.convert(restored.mode), self._shown[:2], self.mask.crop(self._shown))
        return restored

    @property
    def _shown(self) -> Box:
        return self.window or (0, 0, *self.image.size)

    @property
    def _place(self) -> Box:
        """Where on the canvas that is."""
        width, height = _size(self._shown)
        scale = min(self.schedule.width / width, self.schedule.height / height)
        width, height = max(1, round(width * scale)), max(1, round(height * scale))
        left, top = (self.schedule.width - width) // 2, (self.schedule.height - height) // 2
        return left, top, left + width, top + height

    def _on_canvas(
        self, image: Image.Image, colour: int | tuple[int, ...], resampling: Image.Resampling
    ) -> Image.Image:
        shown = Image.new(image.mode, _size(self._shown), colour)
        shown.paste(image, (-self._shown[0], -self._shown[1]))
        canvas = Image.new(image.mode, (self.schedule.width, self.schedule.height), colour)
        canvas.paste(shown.resize(_size(self._place), resampling), self._place[:2])
        return canvas


def _size(box: Box) -> tuple[int, int]:
    return box[2] - box[0], box[3] - box[1]


def border_colour(image: Image.Image) -> tuple[int, ...]:
    """The median of an RGB image's outermost pixels."""
    pixels_HWC = np.asarray(image)
    border_PC = np.concatenate([*pixels_HWC[[0, -1]], pixels_HWC[:, 0], pixels_HWC[:, -1]])
    return tuple(map(int, np.median(border_PC, axis=0)))


def on_white(image: Image.Image) -> Image.Image:
    """An RGB or RGBA image as RGB, with transparency composited over white, as in training."""
    if image.mode == "RGB":
        return image
    return Image.alpha_composite(Image.new("RGBA", image.size, "white"), image).convert("RGB")
