"""Embedders of pictures and words: the project's semantic encoder, or a model of transformers or open_clip.

Shapes: B pictures or texts, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pickle import UnpicklingError
from typing import Any

import torch
from safetensors import SafetensorError
from torch import Tensor

from nextscale.infra.errors import UserError, one_line
from nextscale.infra.manifest import digest
from nextscale.jobs.curate.pictures.settings import (
    Embedding,
    OpenClipEmbedder,
    SemanticEmbedder,
    TransformersEmbedder,
)
from nextscale.jobs.curate.pictures.thresholds import OTHER, OWN
from nextscale.jobs.encoders.encoder import DualEncoder, load_encoder
from nextscale.jobs.encoders.encoder_kind import FIX, SEMANTIC_SETTING, published_config
from nextscale.jobs.encoders.transformers_encoder import PublishedEncoder, Tower, unit_length
from nextscale.jobs.fingerprints.shipped_models import find_shipped
from nextscale.jobs.models.errors import blaming
from nextscale.jobs.models.load import model_hash
from nextscale.jobs.runtime.batch_runner import ON_CPU, Network, Runner
from nextscale.jobs.runtime.decoding import AnyImage
from nextscale.model.hub import PIN, UnavailableError, commit_of, is_hub_name, open_clip_name, split_name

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


def open_embedder(
    embedding: Embedding,
    pretrained: str | None,
    trained: Sequence[str],
    runner: Runner = ON_CPU,
    tower: Tower = "vision",
) -> Embedder:
    """Load the embedder that the recipe names.

    Args:
        embedding: the recipe's section.
        pretrained: `tokenizer.semantic.pretrained`.
        trained: the output of a finished `tokenizer/semantic`, if there is one.
        runner: where and how it runs.
        tower: the one to load now; the other is loaded if it is used.

    Raises:
        UserError: there is none, or it cannot be loaded.
    """
    encoder, name, setting = embedding.encoder, *_weights_of(embedding, pretrained, trained)
    if isinstance(encoder, OpenClipEmbedder):
        return OpenClip(name, setting, runner, tower)
    int8 = isinstance(encoder, TransformersEmbedder) and encoder.precision == "int8"
    return load_encoder(name, runner=runner, int8=int8, setting=setting, tower=tower)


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
        raise UserError(what, "tokenizer.semantic", "Set one in tokenizer.semantic.pretrained")
    return place, SEMANTIC_SETTING if pretrained else "tokenizer.semantic"


class OpenClip:
    """A published model. Its weights are read as data, and none of its code runs.

    On a CPU, it embeds by default one picture or text at a time, so that no result depends on a batch.
    """

    def __init__(self, name: str, setting: str, runner: Runner = ON_CPU, tower: Tower = "vision") -> None:
        """Load `name`.

        Args:
            name: as open_clip knows it: `hf-hub:owner/name` or `local-dir:folder`.
            setting: the setting of the recipe that errors name.
            runner: where and how it runs.
            tower: the one to load now; the other is loaded when it is first used.

        Raises:
            UserError: it cannot be loaded.
        """
        from nextscale.jobs.encoders.open_clip_model import Towers  # takes seconds; other encoders do without

        self._shown, self._setting, self._runner = name.partition(PIN)[0], setting, runner
        with self._loading():
            self._towers = Towers(open_clip_name(name), runner.device)
            self._towers.with_tower(tower)
        self._of_texts = Network(self._embed_texts, finish=unit_length, gpu_batch=256)
        self.network = Network(self._embed_images, self._towers.prepare, unit_length)
        """From RGB images to unit-length embeddings [D]."""

    def images(self, pictures: Iterable[AnyImage], /) -> Tensor:
        """Unit-length embeddings [B, D] of RGB pictures, preprocessed as the model expects."""
        return torch.stack(self._runner.over_images(pictures, self.network)[0]).cpu()

    def texts(self, texts: Sequence[str], /) -> Tensor:
        """Unit-length embeddings [B, D]."""
        return torch.stack(list(self._runner.over(texts, self._of_texts))).cpu()

    @property
    def scale(self) -> float:
        """The factor that turns a cosine into a logit."""
        return float(self._with("text").logit_scale.detach().exp())

    def _embed_images(self, batch: list[Tensor]) -> Any:
        return self._with("vision").encode_image(
            torch.stack(batch).to(self._runner.device, non_blocking=True)
        )

    def _embed_texts(self, batch: list[str]) -> Any:
        return self._with("text").encode_text(self._towers.tokenize(batch).to(self._runner.device))

    def _with(self, tower: Tower) -> Any:
        with self._loading():
            return self._towers.with_tower(tower)

    @contextmanager
    def _loading(self) -> Iterator[None]:
        what = f"open_clip cannot load {self._shown}"
        try:
            with self._runner.loading():
                yield
        except UnavailableError as error:
            raise UserError(f"{what}: {error.what}", self._setting, error.fix) from error
        except LOADING_ERRORS as error:
            fix = "Check the name, or download it and use local-dir:"
            raise UserError(f"{what}: {one_line(error)}", self._setting, fix) from error


Embedder = OpenClip | DualEncoder | PublishedEncoder
"""Embeds pictures and texts in one space."""
