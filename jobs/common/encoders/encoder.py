"""Load a semantic encoder with its text tokenizer, whether nextscale trained it or it is a published model.

Shapes: B images or texts, D width of an embedding, T positions of a text.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass
from functools import cache
from pathlib import Path
from typing import Self

import torch
from PIL import Image
from torch import Tensor, nn
from transformers import Siglip2Model

from nextscale.jobs.common.encoders.encoder_kind import FIX, INPUTS_FILE, SEMANTIC_SETTING, published_config
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder, Tower
from nextscale.jobs.common.media.images import fit
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.common.models.load import published_folder
from nextscale.jobs.common.runtime.batch_runner import GPU_BATCH, ON_CPU, Network, Runner
from nextscale.jobs.common.runtime.decoding import AnyImage
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.text_loading import load_text
from nextscale.model.folder_format import read_config
from nextscale.model.hub import local_folder
from nextscale.model.semantic import embed_images, embed_texts, load_semantic_encoder, text_ids

Tokenize = Callable[[Sequence[str]], Tensor]
"""A function that converts a batch of texts to token ids [B, T]."""


@dataclass(frozen=True)
class TrainedOn:
    """The input preprocessing with which nextscale trained an encoder, stored next to its weights."""

    text_tokenizer: str
    context: int
    side: int
    """The side length of the square input images, in pixels."""

    def save(self, folder: Path) -> None:
        """Write the preprocessing settings to `text.json` in an encoder's folder."""
        text = json.dumps(asdict(self), indent=2, sort_keys=True)
        (folder / INPUTS_FILE).write_text(text + "\n", encoding="utf-8")

    @classmethod
    def load(cls, folder: Path) -> Self | None:
        """Read the preprocessing settings from a folder's `text.json`, or return None if it is missing."""
        path = folder / INPUTS_FILE
        return cls(**read_config(path)) if path.is_file() else None


class DualEncoder:
    """An image and text encoder that nextscale trained. Each tower moves to the device on first use."""

    def __init__(self, model: Siglip2Model, tokenize: Tokenize, side: int, runner: Runner = ON_CPU) -> None:
        self.model = model
        self._tokenize, self._runner = tokenize, runner
        self._prepared: set[nn.Module] = set()
        self._of_texts = Network(self._embed_texts, finish=Tensor.float, gpu_batch=256)
        self.network = Network(
            self._embed_images,
            lambda image: fit(image, side, side),
            Tensor.float,
            gpu_batch=GPU_BATCH * runner.card_factor,
        )
        """The batched network that maps RGB images to unit-length embeddings [D]."""

    def images(self, pictures: Iterable[AnyImage]) -> Tensor:
        """Return unit-length embeddings [B, D] of RGB images, which are resized and cropped to a square."""
        return torch.stack(self._runner.over_images(pictures, self.network)[0]).cpu()

    def texts(self, texts: Sequence[str]) -> Tensor:
        """Return unit-length embeddings [B, D] of texts, on the CPU."""
        return torch.stack(list(self._runner.over(texts, self._of_texts))).cpu()

    def _embed_images(self, batch: list[Image.Image]) -> Tensor:
        self._prepare(self.model.vision_model)
        return embed_images(self.model, self._runner.upload(to_tensor(batch)))

    def _embed_texts(self, batch: list[str]) -> Tensor:
        self._prepare(self.model.text_model)
        return embed_texts(self.model, self._tokenize(batch).to(self._runner.device))

    def _prepare(self, tower: nn.Module) -> None:
        if tower not in self._prepared:
            self._prepared.add(self._runner.prepare_network(tower))

    @property
    def scale(self) -> float:
        """The learned factor that converts the cosine similarity of an image and a text into a logit."""
        return float(self.model.logit_scale.detach().exp())


def load_encoder(
    place: str,
    *,
    runner: Runner = ON_CPU,
    int8: bool = False,
    setting: str = SEMANTIC_SETTING,
    tower: Tower = "vision",
) -> DualEncoder | PublishedEncoder:
    """Load an encoder that nextscale trained, or a pretrained SigLIP, SigLIP 2, CLIP or DINOv2.

    Args:
        place: the output folder of a finished `tokenizer/semantic`, or a model's folder or hub name.
        runner: the device, precision and batching with which the encoder runs.
        int8: whether a published encoder uses 8-bit matrix multiplication on a CPU.
        setting: the recipe key that error messages cite.
        tower: the tower that a published encoder loads immediately.

    Raises:
        UserError: the encoder cannot be loaded.
    """
    with blame_setting(setting, FIX):
        if published_config(place):
            return PublishedEncoder(place, runner, int8, tower)
        with published_folder(place) as name, runner.loading():
            model, trained_on = load_semantic_encoder(name), TrainedOn.load(local_folder(name))
        if trained_on is None:
            raise ValueError(f"{place!r} is not a semantic encoder: it lacks {INPUTS_FILE}")
    # The text tokenizer is loaded only when texts are embedded, because its local folder may have moved.
    text = cache(lambda: load_text(trained_on.text_tokenizer))
    return DualEncoder(
        model, lambda texts: text_ids(text(), texts, trained_on.context), trained_on.side, runner
    )
