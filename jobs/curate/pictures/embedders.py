"""Embedders of pictures and words: the project's semantic encoder, or a model of transformers or open_clip.

Shapes: B pictures or texts, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from pickle import UnpicklingError
from typing import Any

import torch
from PIL import Image
from safetensors import SafetensorError
from torch import Tensor
from torch.nn import functional

from nextscale.infra.errors import UserError
from nextscale.infra.manifest import digest
from nextscale.jobs.curate.pictures._thresholds import OTHER, OWN
from nextscale.jobs.curate.pictures.settings import (
    Embedding,
    OpenClipEmbedder,
    SemanticEmbedder,
    TransformersEmbedder,
)
from nextscale.jobs.encoders._published import FIX, SEMANTIC_SETTING, published_config
from nextscale.jobs.encoders._published_encoder import BATCH_SIZES, PublishedEncoder
from nextscale.jobs.encoders.encoder import DualEncoder, load_encoder
from nextscale.jobs.fingerprints._shipped import find_shipped
from nextscale.jobs.media.tensors import mixed_precision
from nextscale.jobs.models._errors import blaming
from nextscale.jobs.models.load import model_hash
from nextscale.jobs.sources.files import one_line
from nextscale.model._hub import PIN, UnavailableError, commit_of, is_hub_name, open_clip_name, split_name
from nextscale.model._lfs import naming_pointers

LOADING_ERRORS = (
    OSError,
    EOFError,
    RuntimeError,
    ValueError,
    TypeError,
    AttributeError,
    LookupError,
    SafetensorError,
    UnpicklingError,
)
"""What libraries raise for missing, damaged or unexpected weights."""

_LOCAL = "local-dir:"


def open_embedder(
    embedding: Embedding, pretrained: str | None, trained: Sequence[str], device: str = "cpu"
) -> Embedder:
    """Load the embedder that the recipe names.

    Args:
        embedding: the recipe's section.
        pretrained: `tokenizer.semantic.pretrained`.
        trained: the output of a finished `tokenizer/semantic`, if there is one.
        device: where a published model embeds pictures.

    Raises:
        UserError: there is none, or it cannot be loaded.
    """
    encoder, name, setting = embedding.encoder, *_weights_of(embedding, pretrained, trained)
    if isinstance(encoder, OpenClipEmbedder):
        return OpenClip(name, setting, device)
    int8 = isinstance(encoder, TransformersEmbedder) and encoder.precision == "int8"
    return load_encoder(name, device=device, int8=int8, setting=setting)


def _identify(embedding: Embedding, pretrained: str | None, trained: Sequence[str]) -> tuple[str, str]:
    """Which encoder `open_embedder` would load: a hash of all that determines its embeddings, and its name
    in the table of thresholds. Loads no weights.

    Raises:
        UserError: there is none.
    """
    encoder, name, setting = embedding.encoder, *_weights_of(embedding, pretrained, trained)
    place, is_open_clip = name, isinstance(encoder, OpenClipEmbedder)
    with blaming(setting, FIX):
        config = None if is_open_clip else published_config(name)
        if is_open_clip:
            place = name.partition(":")[2]
        is_on_hub = is_hub_name(place) and not find_shipped(place)
        weights = [split_name(place)[:2], commit_of(place)] if is_on_hub else model_hash(place)
    variant = config.variant if config else OTHER if is_open_clip else OWN
    return digest([weights, is_open_clip, getattr(encoder, "precision", "full")]), variant


def _weights_of(embedding: Embedding, pretrained: str | None, trained: Sequence[str]) -> tuple[str, str]:
    """The name of the encoder's weights, and the setting that errors name."""
    if not isinstance(embedding.encoder, SemanticEmbedder):
        return embedding.encoder.model, "curation, encoder.model"
    if (place := pretrained or next(iter(trained), None)) is None:
        what = "embeddings need a semantic encoder, and there is none"
        raise UserError(what, "tokenizer.semantic", "Name one in tokenizer.semantic.pretrained")
    return place, SEMANTIC_SETTING if pretrained else "tokenizer.semantic"


class OpenClip:
    """A published model. Its weights are read as data, and none of its code runs.

    On a CPU, it embeds one picture or text at a time, so that no result depends on a batch.
    """

    def __init__(self, name: str, setting: str, device: str = "cpu") -> None:
        """Load `name`.

        Args:
            name: as open_clip knows it: `hf-hub:owner/name` or `local-dir:folder`.
            setting: the setting of the recipe that errors name.
            device: where it embeds pictures.

        Raises:
            UserError: it cannot be loaded.
        """
        import open_clip  # takes seconds; not needed for the project's own encoder

        shown = name.partition(PIN)[0]
        try:
            name = open_clip_name(name)
            with naming_pointers(name.removeprefix(_LOCAL)):
                model, prepare = open_clip.create_model_from_pretrained(name)
            text = (open_clip.get_model_config(name) or {}).get("text_cfg", {})
            # A model's own configuration may ask for a tokenizer with code to run. Models that name none use
            # open_clip's built-in one, which runs no such code and lacks the option.
            options = {"trust_remote_code": False} if text.get("hf_tokenizer_name") else {}
            self._tokenize = open_clip.get_tokenizer(name, **options)
        except UnavailableError as error:
            raise UserError(f"open_clip cannot load {shown}: {error.what}", setting, error.fix) from error
        except LOADING_ERRORS as error:
            what = f"open_clip cannot load {shown}: {one_line(error)}"
            raise UserError(what, setting, "Check the name, or download it and use local-dir:") from error
        self._model: Any = model.eval()
        self._device = device
        self._model.visual.to(device)
        self._prepare: Callable[[Image.Image], Tensor] = prepare

    @torch.no_grad()
    def images(self, pictures: Iterable[Image.Image], /) -> Tensor:
        """Unit-length embeddings [B, D] of RGB pictures, preprocessed as the model expects."""
        prepared, found = map(self._prepare, pictures), []
        while batch := list(islice(prepared, BATCH_SIZES["cuda"] if self._device == "cuda" else 1)):
            with mixed_precision(torch.device(self._device)):
                found.append(self._model.encode_image(torch.stack(batch).to(self._device)))
        return _unit(found).cpu()

    @torch.no_grad()
    def texts(self, texts: Sequence[str], /) -> Tensor:
        """Unit-length embeddings [B, D]."""
        return _unit([self._model.encode_text(self._tokenize([text])) for text in texts])

    @property
    def scale(self) -> float:
        """The factor that turns a cosine into a logit."""
        return float(self._model.logit_scale.detach().exp())


Embedder = OpenClip | DualEncoder | PublishedEncoder
"""Embeds pictures and texts in one space."""


def _unit(vectors_BD: list[Tensor]) -> Tensor:
    return functional.normalize(torch.cat(vectors_BD).float(), dim=1)
