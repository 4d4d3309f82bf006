"""Embed images and texts with a pretrained encoder from transformers, using the model's own preprocessing.

Shapes: B images or texts, D width of an embedding, T positions of a text.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Iterable, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Literal, cast

import torch
import transformers
from PIL import Image
from torch import Tensor, nn
from torch.nn import functional
from torch.nn.utils.rnn import pad_sequence

from nextscale.jobs.common.encoders.int8 import probe_images, quantize
from nextscale.jobs.common.runtime.batch_runner import GPU_BATCH, ON_CPU, Network, Runner
from nextscale.jobs.common.runtime.decoding import AnyImage
from nextscale.model.encoder_config import EncoderConfig, read_encoder_config
from nextscale.model.pretrained import load_published, quiet

Tower = Literal["vision", "text"]

CPU_BATCH = 4
"""The batch size on a CPU. Larger batches are no faster, because they overflow the CPU cache."""

_DINOV2_SIDE = 224
"""DINOv2's usual input size in pixels. Its configuration says 518, the size of its last training steps."""

_MAX_ASPECT = 32
"""The aspect ratio to which longer images are cropped before preprocessing.

Processors resize the shorter side before they crop, which would turn a thin line into gigabytes.
"""


_QUIET = threading.Lock()
"""A lock around `quiet`, which changes a global setting while images are prepared in several threads."""


class PublishedEncoder:
    """A pretrained SigLIP, SigLIP 2, CLIP or DINOv2 encoder, which loads each tower only when needed."""

    def __init__(
        self, name: str | Path, runner: Runner = ON_CPU, int8: bool = False, tower: Tower = "vision"
    ) -> None:
        """Load an encoder from a folder or by its hub name.

        Args:
            int8: whether the vision tower uses 8-bit matrix multiplication on a CPU.
            tower: the tower to load now. The other is loaded when it is first used.

        Raises:
            ValueError: the model does not exist, is incomplete, or has an unsupported architecture.
            UserError: memory ran out.
        """
        self.config = read_encoder_config(name)
        self.config.require_embeddings()
        self._name, self._runner, self._int8 = name, runner, int8 and not runner.on_gpu
        self._process = self.config.image_processor()
        self._models: dict[Tower, Any] = {}
        self._of_size: dict[int, Network] = {}
        self._of_texts = Network(self._pool_texts, finish=Tensor.float, gpu_batch=256)
        self.network = Network(
            self._pool, self._prepare, unit_length, CPU_BATCH, GPU_BATCH * runner.card_factor
        )
        """The batched network that maps RGB images to unit-length embeddings [D]."""
        self.load(tower if self.config.has_text else "vision")

    def load(self, tower: Tower) -> Any:
        """Return the transformers model with only this tower, loading it onto the device on first use.

        It raises the same errors as the constructor.
        """
        if tower not in self._models:
            kind = getattr(transformers, self.config.architecture)
            with self._runner.loading():
                model = load_published(
                    _single_tower_class(tower, kind) if self.config.has_text else kind, self._name
                )
                self._models[tower] = model.eval()
            if tower == "vision" and not (self._runner.on_gpu or self._runner.in_bf16):
                self._tune_for_cpu(getattr(model, "vision_model", model).encoder)
            self._runner.prepare_network(model)
        return self._models[tower]

    def _tune_for_cpu(self, encoder: Any) -> None:
        if _TanhGelu.suits(self.config):
            for layer in encoder.layers:
                layer.mlp.activation_fn = _TanhGelu()
        if self._int8:
            quantize(encoder, lambda: self.images(probe_images()))

    def images(self, images: Iterable[AnyImage], /) -> Tensor:
        """Return unit-length embeddings [B, D] of RGB images, on the CPU.

        The images are embedded in batches, in order. An embedding's rounding depends on its batch.
        """
        return torch.stack(self._runner.over_images(images, self.network)[0]).cpu()

    def features(self, images: Iterable[AnyImage], side: int) -> Tensor:
        """Return unnormalised embeddings [B, D] of images resized, uncropped, to `side` by `side`."""
        if side not in self._of_size:
            # The other architectures interpolate their position embeddings automatically.
            is_fixed = self.config.family in ("siglip", "clip")
            resized = is_fixed and side != self.side
            options: dict[str, Any] = {"interpolate_pos_encoding": True} if resized else {}
            times = max(1, (self.side // side) ** 2)
            self._of_size[side] = Network(
                partial(self._pool, **options),
                partial(self._prepare_whole, side),
                Tensor.float,
                times * self.network.cpu_batch,
                times * self.network.gpu_batch,
            )
        return torch.stack(self._runner.over_images(images, self._of_size[side])[0]).cpu()

    @property
    def side(self) -> int:
        """The side length of the model's usual square input image, in pixels."""
        vision = self.config.vision
        if self.config.family == "siglip2":
            return int(math.isqrt(vision.num_patches) * vision.patch_size)
        return _DINOV2_SIDE if self.config.family == "dinov2" else int(vision.image_size)

    def texts(self, texts: Sequence[str], /) -> Tensor:
        """Return unit-length embeddings [B, D] of texts, on the CPU.

        Raises:
            ValueError: the model has no text tower, or no tokenizer.
        """
        ids = [self._ids(text)[0] for text in texts]
        projection = getattr(self.load("text"), "text_projection", nn.Identity())
        pooled_BD = torch.stack(list(self._runner.over(ids, self._of_texts)))
        dtype = next(projection.parameters(), pooled_BD).dtype
        with torch.no_grad():
            return unit_length(projection(pooled_BD.to(dtype))).cpu()

    @property
    def scale(self) -> float:
        """The learned factor that converts the cosine similarity of an image and a text into a logit."""
        return float(next(iter(self._models.values())).logit_scale.detach().exp())

    def _pool(self, batch: list[Any], **options: bool) -> Tensor:
        model = self.load("vision")
        inputs = {key: torch.cat([one[key] for one in batch]) for key in batch[0]}
        for key in inputs.keys() - {"spatial_shapes"}:  # NaFlex reads its grid shapes only on the CPU.
            inputs[key] = self._runner.upload(inputs[key])
        pooled_BD: Tensor = getattr(model, "vision_model", model)(**inputs, **options).pooler_output
        return cast(Tensor, getattr(model, "visual_projection", nn.Identity())(pooled_BD))

    def _pool_texts(self, batch: list[Tensor]) -> Tensor:
        # Only CLIP's texts differ in length. CLIP is causal and pools at the end token, so padding has no
        # effect.
        ids_BT = pad_sequence(batch, batch_first=True).to(self._runner.device)
        return cast(Tensor, self.load("text").text_model(input_ids=ids_BT).pooler_output)

    def _prepare(self, image: Image.Image) -> Any:
        width, height = image.size
        if self._process.do_center_crop and max(width, height) > (most := _MAX_ASPECT * min(width, height)):
            left, top = max(0, width - most) // 2, max(0, height - most) // 2
            image = image.crop((left, top, width - left, height - top))
        if min(image.size) > 3:
            return self._process(images=[image], return_tensors="pt")
        with _QUIET, quiet():  # The processor warns that so short a side could be the channel dimension.
            return self._process(images=[image], return_tensors="pt")

    def _prepare_whole(self, side: int, image: Image.Image) -> Any:
        options: dict[str, Any] = {"do_resize": False, "do_center_crop": False}
        if self.config.family == "siglip2":
            options = {"max_num_patches": (side // self.config.vision.patch_size) ** 2}
        resized = image.convert("RGB").resize((side, side), Image.Resampling.BICUBIC)
        return self._process(images=[resized], return_tensors="pt", **options)

    def _ids(self, text: str) -> Tensor:
        """Tokenise one text in lower case, and return its ids [1, T], padded to full length except for CLIP.

        SigLIP was trained on lower case, and pools the last position of the padded text, without a mask.
        """
        tokenize, context = self._tokenizer, self.config.whole.text_config.max_position_embeddings
        padding = False if self.config.family == "clip" else "max_length"
        ids_1T: Tensor = tokenize(
            [text.lower()], padding=padding, max_length=context, truncation=True, return_tensors="pt"
        )["input_ids"]
        return ids_1T

    @cached_property
    def _tokenizer(self) -> Any:
        return self.config.text_tokenizer()


def unit_length(vectors_BD: Tensor) -> Tensor:
    """Return the embeddings in float32, each normalised to length 1."""
    return functional.normalize(vectors_BD.float(), dim=-1)


def _single_tower_class(tower: Tower, kind: Any) -> Any:
    """Return a subclass of a two-tower transformers model that has only `tower`.

    The other tower's weights are then never read.
    """

    def build(self: Any, config: Any) -> None:
        kind.__init__(self, config)
        setattr(self, "text_model" if tower == "vision" else "vision_model", None)

    return type(kind.__name__, (kind,), {"__init__": build, "__module__": kind.__module__})


class _TanhGelu(nn.Module):
    """A faster in-place version of SigLIP's tanh GELU for CPUs, computed in chunks that stay in the cache.

    torch's own version takes a seventh of the tower's time. This one uses the identity (1 + tanh(u)) / 2 =
    sigmoid(2u).
    """

    _FACTOR = 2 * math.sqrt(2 / math.pi)
    _CUBIC = 0.044715
    _LOWEST = -40.0
    """The lower clamp on the sigmoid's input. Smaller inputs lead to subnormal numbers, which are slow."""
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
