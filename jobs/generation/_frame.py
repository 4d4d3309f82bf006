"""Keep the frame of an input image: pad it to an aspect ratio that the model has, and crop results back."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from PIL import Image

from nextscale.model.scales import ScaleSchedule


@dataclass(frozen=True)
class Frame:
    """An RGB or RGBA image, centred on the canvas of a schedule, and optionally its mask of mode `1`."""

    image: Image.Image
    schedule: ScaleSchedule
    mask: Image.Image | None = None

    @property
    def _box(self) -> tuple[int, int, int, int]:
        """Left, top, right and bottom of the image on the canvas."""
        scale = min(self.schedule.width / self.image.width, self.schedule.height / self.image.height)
        width, height = (max(1, round(side * scale)) for side in self.image.size)
        left, top = (self.schedule.width - width) // 2, (self.schedule.height - height) // 2
        return left, top, left + width, top + height

    def padded(self) -> Image.Image:
        """The canvas in RGB; the rest of it has the median colour of the image's border."""
        image = on_white(self.image)
        pixels_HWC = np.asarray(image)
        border_PC = np.concatenate([*pixels_HWC[[0, -1]], pixels_HWC[:, 0], pixels_HWC[:, -1]])
        return self._on_canvas(image, tuple(map(int, np.median(border_PC, axis=0))), Image.Resampling.LANCZOS)

    def padded_mask(self) -> Image.Image:
        """The masked share of each pixel of the canvas, in mode `L`."""
        assert self.mask is not None
        return self._on_canvas(self.mask.convert("L"), 0, Image.Resampling.BOX)

    def restore(self, generated: Image.Image) -> Image.Image:
        """A generated canvas without the padding; with a mask, its masked part in a copy of the image."""
        zoom = generated.width / self.schedule.width  # a diffusion decoder may enlarge
        left, top, right, bottom = (round(at * zoom) for at in self._box)
        cropped = generated.crop((left, top, right, bottom))
        if self.mask is None:
            return cropped
        resized = cropped.resize(self.image.size, Image.Resampling.LANCZOS)
        return Image.composite(resized.convert(self.image.mode), self.image, self.mask)

    def _on_canvas(
        self, image: Image.Image, colour: int | tuple[int, ...], resampling: Image.Resampling
    ) -> Image.Image:
        left, top, right, bottom = self._box
        canvas = Image.new(image.mode, (self.schedule.width, self.schedule.height), colour)
        canvas.paste(image.resize((right - left, bottom - top), resampling), (left, top))
        return canvas


def on_white(image: Image.Image) -> Image.Image:
    """An RGB or RGBA image as RGB, with transparency composited over white, as in training."""
    if image.mode == "RGB":
        return image
    return Image.alpha_composite(Image.new("RGBA", image.size, "white"), image).convert("RGB")
