"""Embeddings by a published encoder of transformers, each with its own preprocessing of images and text.

Shapes: B images or texts, D width of an embedding, T positions of a text.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Any

import torch
import transformers
from PIL import Image
from torch import Tensor, nn
from torch.nn import functional

from nextscale.jobs.encoders._int8 import probe_images, quantize
from nextscale.model._encoder_config import EncoderConfig, read_encoder_config
from nextscale.model.pretrained import load_published, quiet

BATCH_SIZES = {"cpu": 4, "cuda": 64}
"""By type of device. On a CPU, larger batches only leave the cache."""

_DINOV2_SIDE = 224
"""Its configuration has the 518 of the last steps of its training."""

_MAX_ASPECT = 32
"""Processors scale the shorter side before they crop, which would turn a thin line into gigabytes."""


class PublishedEncoder:
    """SigLIP, SigLIP 2, CLIP or DINOv2. On a GPU, images are embedded in bfloat16."""

    def __init__(self, name: str | Path, device: str = "cpu", int8: bool = False) -> None:
        """Load a model, by folder or hub name.

        Args:
            int8: on a CPU, multiply in 8 bits in the vision tower.

        Raises:
            ValueError: it does not exist, is incomplete, or has another architecture.
        """
        self.config = read_encoder_config(name)
        self.config.require_embeddings()
        self._process = self.config.image_processor()
        self._device = torch.device(device)
        self.model: Any = load_published(getattr(transformers, self.config.architecture), name).eval()
        self._vision = getattr(self.model, "vision_model", self.model).to(self._device)
        self._projection = getattr(self.model, "visual_projection", nn.Identity()).to(self._device)
        if self._device.type == "cpu" and _TanhGelu.suits(self.config):
            for layer in self._vision.encoder.layers:
                layer.mlp.activation_fn = _TanhGelu()
        if self._device.type == "cpu" and int8:
            quantize(self._vision.encoder, lambda: self.images(probe_images()))

    def images(self, images: Iterable[Image.Image], /) -> Tensor:
        """Unit-length embeddings [B, D] of RGB images, on the CPU.

        They are embedded in batches, in order, and rounding depends on an image's batch. Each is scaled down
        before the next is taken.
        """
        pooled_BD = self._pooled(map(self._prepare, images), BATCH_SIZES[self._device.type])
        return functional.normalize(pooled_BD, dim=-1).cpu()

    def features(self, images: Iterable[Image.Image], side: int) -> Tensor:
        """The same before they are normalised, of whole images that are resized to `side` pixels a side."""
        options: dict[str, Any] = {"do_resize": False, "do_center_crop": False}
        if self.config.family == "siglip2":
            options = {"max_num_patches": (side // self.config.vision.patch_size) ** 2}
        resized = (image.resize((side, side), Image.Resampling.BICUBIC) for image in images)
        prepared = (self._process(images=[image], return_tensors="pt", **options) for image in resized)
        batch_size = BATCH_SIZES[self._device.type] * max(1, (self.side // side) ** 2)
        if side != self.side and self.config.family in ("siglip", "clip"):  # the others do it unasked
            return self._pooled(prepared, batch_size, interpolate_pos_encoding=True).cpu()
        return self._pooled(prepared, batch_size).cpu()

    @property
    def side(self) -> int:
        """Pixels per side of a square image, as the model usually gets it."""
        vision = self.config.vision
        if self.config.family == "siglip2":
            return int(math.isqrt(vision.num_patches) * vision.patch_size)
        return _DINOV2_SIDE if self.config.family == "dinov2" else int(vision.image_size)

    @torch.no_grad()
    def _pooled(self, prepared: Iterator[Any], batch_size: int, **options: bool) -> Tensor:
        batches = []
        while batch := list(islice(prepared, batch_size)):
            inputs = {key: torch.cat([one[key] for one in batch]) for key in batch[0]}
            # NaFlex reads its grids on the CPU alone.
            inputs |= {key: inputs[key].to(self._device) for key in inputs.keys() - {"spatial_shapes"}}
            with torch.autocast(self._device.type, torch.bfloat16, enabled=self._device.type == "cuda"):
                batches.append(self._projection(self._vision(**inputs, **options).pooler_output).float())
        return torch.cat(batches)

    @torch.no_grad()
    def texts(self, texts: Sequence[str], /) -> Tensor:
        """Unit-length embeddings [B, D], computed on the CPU and one at a time.

        Raises:
            ValueError: the model has no text tower, or no tokenizer.
        """
        ids = [self._ids(text) for text in texts]
        pooled_BD = torch.cat([self.model.text_model(input_ids=ids_1T).pooler_output for ids_1T in ids])
        return functional.normalize(getattr(self.model, "text_projection", nn.Identity())(pooled_BD), dim=-1)

    @property
    def scale(self) -> float:
        """The factor that turns the cosine of an image and a text into a logit."""
        return float(self.model.logit_scale.detach().exp())

    def _prepare(self, image: Image.Image) -> Any:
        width, height = image.size
        if self._process.do_center_crop and max(width, height) > (most := _MAX_ASPECT * min(width, height)):
            left, top = max(0, width - most) // 2, max(0, height - most) // 2
            image = image.crop((left, top, width - left, height - top))
        with quiet():  # with a side of 1 or 3 pixels, it remarks that this might be the channels
            return self._process(images=[image], return_tensors="pt")

    def _ids(self, text: str) -> Tensor:
        """SigLIP was trained on lower case, and pools the last position of padded text, without a mask."""
        tokenize, context = self._tokenizer, self.config.whole.text_config.max_position_embeddings
        padding = False if self.config.family == "clip" else "max_length"
        ids_1T: Tensor = tokenize(
            [text.lower()], padding=padding, max_length=context, truncation=True, return_tensors="pt"
        )["input_ids"]
        return ids_1T

    @cached_property
    def _tokenizer(self) -> Any:
        return self.config.text_tokenizer()


class _TanhGelu(nn.Module):
    """SigLIP's activation, in place and in pieces that stay in the cache. On a CPU, torch's own takes a
    seventh of the tower's time. It uses that (1 + tanh(u)) / 2 = sigmoid(2u)."""

    _FACTOR = 2 * math.sqrt(2 / math.pi)
    _CUBIC = 0.044715
    _LOWEST = -40.0
    """Below it, sigmoids lead to subnormal numbers, which are slow."""
    _PIECE = 1 << 15

    @staticmethod
    def suits(config: EncoderConfig) -> bool:
        return config.family != "dinov2" and bool(config.vision.hidden_act == "gelu_pytorch_tanh")

    def forward(self, values: Tensor) -> Tensor:
        factor = values.new_tensor(self._FACTOR)
        for piece in torch.split(values.view(-1), self._PIECE):
            gate = torch.addcmul(factor, piece, piece, value=self._FACTOR * self._CUBIC).mul_(piece)
            piece.mul_(gate.clamp_min_(self._LOWEST).sigmoid_())
        return values
