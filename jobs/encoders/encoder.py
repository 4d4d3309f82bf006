"""A semantic encoder ready for use, our own or a published one, with its text tokenizer.

Shapes: B pictures or texts, D width of an embedding, T positions of a text.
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
from torch import Tensor
from transformers import Siglip2Model

from nextscale.jobs.encoders._published import FIX, INPUTS_FILE, SEMANTIC_SETTING, published_config
from nextscale.jobs.encoders._published_encoder import PublishedEncoder
from nextscale.jobs.media.images import fit
from nextscale.jobs.media.tensors import to_tensor
from nextscale.jobs.models._errors import blaming
from nextscale.jobs.models.load import load_text, published_folder
from nextscale.model._format import read_config
from nextscale.model._hub import local_folder
from nextscale.model.semantic import embed_images, embed_texts, load_semantic_encoder, text_ids

Tokenize = Callable[[Sequence[str]], Tensor]
"""Texts to ids [B, T]."""


@dataclass(frozen=True)
class TrainedOn:
    """How the training inputs of our own encoder were prepared; stored next to its weights."""

    text_tokenizer: str
    context: int
    side: int
    """Pixels per side of the pictures."""

    def save(self, folder: Path) -> None:
        """Write `text.json`."""
        text = json.dumps(asdict(self), indent=2, sort_keys=True)
        (folder / INPUTS_FILE).write_text(text + "\n", encoding="utf-8")

    @classmethod
    def load(cls, folder: Path) -> Self | None:
        """Read `text.json`; None if it does not exist."""
        path = folder / INPUTS_FILE
        return cls(**read_config(path)) if path.is_file() else None


class DualEncoder:
    """An encoder that a project trained. It is small, and embeds pictures and texts one at a time."""

    def __init__(self, model: Siglip2Model, tokenize: Tokenize, side: int) -> None:
        self.model = model
        self._tokenize = tokenize
        self._side = side

    @torch.no_grad()
    def images(self, pictures: Iterable[Image.Image]) -> Tensor:
        """Unit-length embeddings [B, D] of RGB pictures, scaled and cropped to the encoder's square."""
        cropped = (fit(picture, self._side, self._side) for picture in pictures)
        return torch.cat([embed_images(self.model, to_tensor([picture])) for picture in cropped])

    @torch.no_grad()
    def texts(self, texts: Sequence[str]) -> Tensor:
        """Unit-length embeddings [B, D]."""
        return torch.cat([embed_texts(self.model, self._tokenize([text])) for text in texts])

    @property
    def scale(self) -> float:
        """The factor that turns a cosine into a logit."""
        return float(self.model.logit_scale.detach().exp())


def load_encoder(
    place: str, *, device: str = "cpu", int8: bool = False, setting: str = SEMANTIC_SETTING
) -> DualEncoder | PublishedEncoder:
    """Load an encoder. One that a project trained always runs on the CPU, in float32.

    Args:
        place: the output of a finished `tokenizer/semantic`, or a folder or hub name: of one of ours, or of
            SigLIP, SigLIP 2, CLIP or DINOv2.
        device: where a published one embeds images.
        int8: whether it multiplies in 8 bits on a CPU.
        setting: what errors name.

    Raises:
        UserError: it cannot be loaded.
    """
    with blaming(setting, FIX):
        if published_config(place):
            return PublishedEncoder(place, device, int8)
        with published_folder(place) as name:
            model, trained_on = load_semantic_encoder(name), TrainedOn.load(local_folder(name))
        if trained_on is None:
            raise ValueError(f"{place!r} is no semantic encoder: it lacks {INPUTS_FILE}")
    # Loaded only for texts: if it is a local folder, it may have moved by now.
    text = cache(lambda: load_text(trained_on.text_tokenizer))
    return DualEncoder(model, lambda texts: text_ids(text(), texts, trained_on.context), trained_on.side)
