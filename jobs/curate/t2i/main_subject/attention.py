"""Find the main subject of a photo in the attention of DINOv2's class token.

Shapes: B photos, H x W patches of a photo, S x S patches of a square, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import torch
import transformers
from PIL import Image
from torch import Tensor
from torch.nn import functional

from nextscale.jobs.common.media.images import get_full_size
from nextscale.jobs.common.runtime.batch_runner import Network, Runner, require_finite
from nextscale.jobs.common.runtime.decoding import AnyImage, prepare_ahead
from nextscale.model.encoder_config import read_encoder_config
from nextscale.model.pretrained import load_published

SHORT_SIDE = 12
"""The number of DINOv2 patches along a photo's shorter side after resizing, which makes 168 pixels."""

COARSE_SIDE = 6
"""The number of DINOv2 patches along each side of a photo in the coarse search, which makes 84 pixels."""

SETTING = "curation.t2i.main_subject.encoder"

_AHEAD = 32

_MAX_ASPECT = 3
"""The largest aspect ratio at which a whole photo is searched for its subject.

In a longer photo, only the middle is searched.
"""

_SQUARE_SIDES = (12, 10, 8, 7)
"""The side lengths, in DINOv2 patches, of the square crops that are tried around a photo's subject."""

_SIZE_PREFERENCE = 0.3
"""The exponent that makes the search for a photo's subject prefer larger square crops.

A square's score is the attention in its middle minus the attention at its edge. The score is multiplied by
the square's side, relative to the photo's shorter side, to this power.
"""

_MEAN, _DEVIATION = np.array([[0.485, 0.456, 0.406], [0.229, 0.224, 0.225]], np.float32)
"""ImageNet's channel statistics, with which DINOv2 was trained."""


@dataclass(frozen=True)
class Square:
    """A square within an image or a grid, and how clearly a subject fills its middle, from -1 to 1."""

    left: int
    top: int
    side: int
    prominence: float


def require_dinov2(name: str) -> None:
    """Raise a `ValueError` unless a model is a DINOv2. This reads no weights."""
    if (config := read_encoder_config(name)).architecture != "Dinov2Model":
        raise ValueError(f"{name} is a {config.architecture}, but finding subjects needs a Dinov2Model")


def find_square(attention_HW: Tensor, min_side: float) -> Square:
    """Return the square of patches in which the middle has the most attention relative to the edge.

    The largest square is always tried, and smaller ones only if they have at least `min_side` patches.
    """
    # A few patches get most of the attention, and would otherwise decide alone.
    capped_HW = attention_HW.clamp(max=attention_HW.quantile(0.9))
    relative_11HW = (capped_HW / capped_HW.max().clamp(min=1e-12))[None, None]
    candidates = []
    for side in (one for one in _SQUARE_SIDES if one == SHORT_SIDE or one >= min_side):
        offsets_S = (torch.arange(side) + 0.5) / side - 0.5
        radius_SS = torch.hypot(offsets_S[:, None], offsets_S)
        middle_SS, edge_SS = (radius_SS < 0.3).float(), (radius_SS > 0.45).float()
        kernel_SS = middle_SS / middle_SS.sum() - edge_SS / edge_SS.sum()
        contrasts = functional.conv2d(relative_11HW, kernel_SS[None, None])[0, 0]
        top, left = divmod(int(contrasts.argmax()), contrasts.shape[1])
        prominence = float(contrasts.max()) * (side / SHORT_SIDE) ** _SIZE_PREFERENCE
        candidates.append(Square(left, top, side, prominence))
    return max(candidates, key=lambda square: square.prominence)


class SubjectFinder:
    """A wrapper around a pretrained DINOv2 that finds a photo's main subject and embeds the photo.

    Raises:
        ValueError: the model does not exist, is incomplete, or is not a DINOv2.
    """

    def __init__(self, name: str, runner: Runner) -> None:
        require_dinov2(name)
        if runner.on_gpu:  # One photo at a time does not fill a GPU, so bf16 would only move some crops.
            runner = replace(runner, settings=runner.settings.model_copy(update={"precision": "fp32"}))
        with runner.loading():
            self._model: Any = runner.prepare_network(load_published(transformers.Dinov2Model, name).eval())
        self._model.set_attn_implementation("eager")  # The fused kernels do not return attention weights.
        self._runner = runner
        self._coarse = Network(self._attend_coarsely, self._shrink, cpu_batch=8)

    def find(self, image: Image.Image, min_side: int) -> tuple[Square, Tensor]:
        """Return the square around an RGB photo's subject, in pixels, and the photo's unit embedding [D].

        The square has at least `min_side` pixels, unless the photo itself is smaller. Photos are not batched,
        because they differ in their numbers of patches.

        Raises:
            UserError: memory ran out, or the network gives values that are not finite.
        """
        return self._locate(*self._prepare(image), min_side)

    def find_each(self, images: Iterable[AnyImage], min_side: int) -> list[tuple[Square, Tensor]]:
        """Return the result of `find` for each photo, while threads decode and resize the next photos."""
        prepared = prepare_ahead(images, self._prepare, _AHEAD, self._runner.on_gpu)
        return [self._locate(*one, min_side) for one in prepared]

    def _prepare(self, image: Image.Image) -> tuple[_Frame, Tensor]:
        frame = _Frame.of(image)
        return frame, self._resize(image, frame, frame.rows, frame.columns)

    @torch.no_grad()
    def _locate(self, frame: _Frame, pixels_CHW: Tensor, min_side: int) -> tuple[Square, Tensor]:
        with self._runner.one_at_a_time(), self._runner.autocast():
            attention_1HW, embedding_1D = self._attend(pixels_CHW[None])
        return frame.locate(attention_1HW[0], min_side), embedding_1D[0]

    def find_coarsely(self, images: Iterable[AnyImage], min_side: int) -> list[tuple[Square, Tensor]]:
        """Approximate `find` for each photo in a sixth of the time, from a squeezed copy of 84x84 pixels."""
        found = []
        for frame, attention_SS, embedding_D in self._runner.over_images(images, self._coarse)[0]:
            size = (frame.rows, frame.columns)
            attention_HW = functional.interpolate(attention_SS[None, None], size, mode="bilinear")[0, 0]
            found.append((frame.locate(attention_HW, min_side), embedding_D))
        return found

    def _shrink(self, image: Image.Image) -> tuple[_Frame, Tensor]:
        frame = _Frame.of(image)
        return frame, self._resize(image, frame, COARSE_SIDE, COARSE_SIDE)

    def _attend_coarsely(self, batch: list[tuple[_Frame, Tensor]]) -> list[tuple[_Frame, Tensor, Tensor]]:
        frames, pixels = zip(*batch, strict=True)
        return list(zip(frames, *self._attend(torch.stack(pixels)), strict=True))

    def _resize(self, image: Image.Image, frame: _Frame, rows: int, columns: int) -> Tensor:
        """Resize a photo's frame to a grid of patches, and return normalised pixels [3, height, width]."""
        patch = self._model.config.patch_size
        full_width, full_height = get_full_size(image)
        left, right = (x * image.width / full_width for x in (frame.left, frame.left + frame.width))
        top, bottom = (y * image.height / full_height for y in (frame.top, frame.top + frame.height))
        box = (left, top, right, bottom)
        small = image.resize((columns * patch, rows * patch), Image.Resampling.BICUBIC, box, reducing_gap=3)
        return torch.from_numpy((np.asarray(small, np.float32) / 255 - _MEAN) / _DEVIATION).permute(2, 0, 1)

    def _attend(self, pixels: Tensor) -> tuple[Tensor, Tensor]:
        """Return the class token's last attention [B, H, W] and the unit embeddings [B, D], on the CPU."""
        outputs = self._model(pixel_values=pixels.to(self._runner.device), output_attentions=True)
        rows = pixels.shape[2] // self._model.config.patch_size
        attention_BHW = outputs.attentions[-1][:, :, 0, 1:].float().mean(1).view(len(pixels), rows, -1).cpu()
        embeddings_BD = functional.normalize(outputs.pooler_output.float()).cpu()
        require_finite(embeddings_BD, SETTING)  # They are computed from the attention, so this covers both.
        return attention_BHW, embeddings_BD


@dataclass(frozen=True)
class _Frame:
    """The part of a photo that is searched for its subject, in pixels, and its grid of patches."""

    left: int
    top: int
    width: int
    height: int
    rows: int
    columns: int

    @classmethod
    def of(cls, image: Image.Image) -> _Frame:
        full_width, full_height = size = get_full_size(image)
        short = min(size)
        width, height = (min(side, _MAX_ASPECT * short) for side in size)
        rows, columns = (round(side * SHORT_SIDE / short) for side in (height, width))
        return cls((full_width - width) // 2, (full_height - height) // 2, width, height, rows, columns)

    def locate(self, attention_HW: Tensor, min_side: int) -> Square:
        """Return the square around the subject, in pixels of the photo."""
        short = min(self.width, self.height)
        found = find_square(attention_HW, min_side * SHORT_SIDE / short)
        side = max(1, round(found.side * short / SHORT_SIDE))
        return Square(
            self.left + min(self.width - side, round(found.left * self.width / self.columns)),
            self.top + min(self.height - side, round(found.top * self.height / self.rows)),
            side,
            found.prominence,
        )
