"""Preserve the framing of an input image during editing and inpainting.

The image is padded to an aspect ratio that the model supports, and the generated result is cropped back.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np
from PIL import Image

from nextscale.model.scales import ScaleSchedule, nearest

Box = tuple[int, int, int, int]
"""A rectangle as (left, top, right, bottom), in pixels."""

_CONTEXT = 1.25
"""The minimum side of the window around a mask, as a multiple of the mask's shorter side."""


@dataclass(frozen=True)
class Frame:
    """An input image centred on a canvas of the model's size, with the mapping back to the original.

    The image is RGB or RGBA, the schedule gives the size of the canvas, and the optional mask has mode `1`.
    """

    image: Image.Image
    schedule: ScaleSchedule
    mask: Image.Image | None = None
    window: Box | None = None
    """The region around the mask that fills the canvas, or None for the whole image.

    The region may extend beyond the edges of the image.
    """

    @classmethod
    def around_mask(cls, image: Image.Image, schedules: Sequence[ScaleSchedule], mask: Image.Image) -> Self:
        """Build a frame that zooms in on the mask and centres it, as models centre a prompt's subject."""
        left, top, right, bottom = mask.getbbox() or (0, 0, *mask.size)
        least = min(round(_CONTEXT * min(right - left, bottom - top)), max(image.size))
        width, height = max(right - left, least), max(bottom - top, least)
        schedule = nearest(schedules, width, height)
        scale = max(width / schedule.width, height / schedule.height)
        width, height = round(scale * schedule.width), round(scale * schedule.height)
        x, y = (left + right - width) // 2, (top + bottom - height) // 2
        return cls(image, schedule, mask, (x, y, x + width, y + height))

    def padded(self) -> Image.Image:
        """Return the RGB canvas: the resized image, padded with the median colour of its border."""
        image = composite_on_white(self.image)
        return self._on_canvas(image, border_colour(image), Image.Resampling.LANCZOS)

    def padded_mask(self) -> Image.Image:
        """Return the mask on the canvas, in mode `L`. Each value is the masked fraction of that pixel."""
        assert self.mask is not None
        return self._on_canvas(self.mask.convert("L"), 0, Image.Resampling.BOX)

    def restore(self, generated: Image.Image) -> Image.Image:
        """Crop the padding off a generated canvas.

        With a mask, return a copy of the original image in which only the masked region is replaced.
        """
        zoom = generated.width / self.schedule.width  # a diffusion decoder may upsample
        left, top, right, bottom = (round(at * zoom) for at in self._canvas_box)
        cropped = generated.crop((left, top, right, bottom))
        if self.mask is None:
            return cropped
        restored, resized = (
            self.image.copy(),
            cropped.resize(_size(self._source_box), Image.Resampling.LANCZOS),
        )
        restored.paste(resized.convert(restored.mode), self._source_box[:2], self.mask.crop(self._source_box))
        return restored

    @property
    def _source_box(self) -> Box:
        return self.window or (0, 0, *self.image.size)

    @property
    def _canvas_box(self) -> Box:
        """The box on the canvas that the resized image, or its window, occupies."""
        width, height = _size(self._source_box)
        scale = min(self.schedule.width / width, self.schedule.height / height)
        width, height = max(1, round(width * scale)), max(1, round(height * scale))
        left, top = (self.schedule.width - width) // 2, (self.schedule.height - height) // 2
        return left, top, left + width, top + height

    def _on_canvas(
        self, image: Image.Image, colour: int | tuple[int, ...], resampling: Image.Resampling
    ) -> Image.Image:
        shown = Image.new(image.mode, _size(self._source_box), colour)
        shown.paste(image, (-self._source_box[0], -self._source_box[1]))
        canvas = Image.new(image.mode, (self.schedule.width, self.schedule.height), colour)
        canvas.paste(shown.resize(_size(self._canvas_box), resampling), self._canvas_box[:2])
        return canvas


def _size(box: Box) -> tuple[int, int]:
    return box[2] - box[0], box[3] - box[1]


def border_colour(image: Image.Image) -> tuple[int, ...]:
    """Return the median colour of an RGB image's outermost pixels."""
    pixels_HWC = np.asarray(image)
    border_PC = np.concatenate([*pixels_HWC[[0, -1]], pixels_HWC[:, 0], pixels_HWC[:, -1]])
    return tuple(map(int, np.median(border_PC, axis=0)))


def composite_on_white(image: Image.Image) -> Image.Image:
    """Convert an RGB or RGBA image to RGB, compositing transparency over white as in training."""
    if image.mode == "RGB":
        return image
    return Image.alpha_composite(Image.new("RGBA", image.size, "white"), image).convert("RGB")
