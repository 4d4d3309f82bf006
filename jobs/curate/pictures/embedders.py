"""Load the model that embeds images and texts for curation.

The model is the project's semantic encoder, or a pretrained model loaded with transformers or open_clip.

Shapes: B images or texts, D width of an embedding.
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
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.encoders.encoder import DualEncoder, load_encoder
from nextscale.jobs.common.encoders.encoder_kind import FIX, SEMANTIC_SETTING, published_config
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder, Tower, unit_length
from nextscale.jobs.common.models.load import model_hash
from nextscale.jobs.common.runtime.batch_runner import GPU_BATCH, ON_CPU, Network, Runner
from nextscale.jobs.common.runtime.decoding import AnyImage
from nextscale.jobs.curate.pictures.settings import (
    Embedding,
    OpenClipEmbedder,
    SemanticEmbedder,
    TransformersEmbedder,
)
from nextscale.jobs.curate.pictures.thresholds import OTHER, OWN
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.shipped_models import find_shipped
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
"""The exception types that libraries raise for missing, damaged or unexpected weights."""


def open_embedder(
    embedding: Embedding,
    pretrained: str | None,
    trained: Sequence[str],
    runner: Runner = ON_CPU,
    tower: Tower = "vision",
) -> Embedder:
    """Load the embedding model that the recipe names.

    Args:
        embedding: the recipe's embedding settings.
        pretrained: the value of `tokenizer.semantic.pretrained`.
        trained: the output folder of a finished `tokenizer/semantic`, if there is one.
        runner: the device and batch settings with which the model runs.
        tower: the tower to load now. The other tower is loaded on first use.

    Raises:
        UserError: there is no encoder, or it cannot be loaded.
    """
    encoder, name, setting = embedding.encoder, *_weights_of(embedding, pretrained, trained)
    if isinstance(encoder, OpenClipEmbedder):
        return OpenClip(name, setting, runner, tower)
    int8 = isinstance(encoder, TransformersEmbedder) and encoder.precision == "int8"
    return load_encoder(name, runner=runner, int8=int8, setting=setting, tower=tower)


def _identify(embedding: Embedding, pretrained: str | None, trained: Sequence[str]) -> tuple[str, str]:
    """Identify the encoder that `open_embedder` would load, without loading its weights.

    Returns:
        A hash of everything that determines the embeddings, and the encoder's name in the table of
        thresholds.

    Raises:
        UserError: there is no encoder.
    """
    encoder, name, setting = embedding.encoder, *_weights_of(embedding, pretrained, trained)
    place, is_open_clip = name, isinstance(encoder, OpenClipEmbedder)
    with blame_setting(setting, FIX):
        config = None if is_open_clip else published_config(name)
        if is_open_clip:
            place = name.partition(":")[2]
        is_on_hub = is_hub_name(place) and not find_shipped(place)
        weights = [split_name(place)[:2], commit_of(place)] if is_on_hub else model_hash(place)
    variant = config.variant if config else OTHER if is_open_clip else OWN
    return digest([weights, is_open_clip, getattr(encoder, "precision", "full")]), variant


def _weights_of(embedding: Embedding, pretrained: str | None, trained: Sequence[str]) -> tuple[str, str]:
    """Return the name or location of the encoder's weights, and the recipe key to cite in error messages."""
    if not isinstance(embedding.encoder, SemanticEmbedder):
        return embedding.encoder.model, "curation, encoder.model"
    if (place := pretrained or next(iter(trained), None)) is None:
        what = "embeddings need a semantic encoder, and there is none"
        raise UserError(what, "tokenizer.semantic", "Set one in tokenizer.semantic.pretrained")
    return place, SEMANTIC_SETTING if pretrained else "tokenizer.semantic"


class OpenClip:
    """An image and text embedder that wraps a pretrained open_clip model.

    The weights are read as data, and no code from the model's repository runs. On a CPU, the default is to
    embed one image or text at a time, so that no result depends on its batch.
    """

    def __init__(self, name: str, setting: str, runner: Runner = ON_CPU, tower: Tower = "vision") -> None:
        """Load one tower of an open_clip model.

        Args:
            name: the model's name in open_clip: `hf-hub:owner/name` or `local-dir:folder`.
            setting: the recipe key to cite in error messages.
            runner: the device and batch settings with which the model runs.
            tower: the tower to load now. The other tower is loaded on first use.

        Raises:
            UserError: the model cannot be loaded.
        """
        # This import takes seconds, and other encoders do not need it.
        from nextscale.jobs.common.encoders.open_clip_model import Towers

        self._shown, self._setting, self._runner = name.partition(PIN)[0], setting, runner
        with self._loading():
            self._towers = Towers(open_clip_name(name), runner.device)
        self._loaded: dict[Tower, Any] = {}
        self._load_tower(tower)
        self._of_texts = Network(self._embed_texts, finish=unit_length, gpu_batch=256)
        self.network = Network(
            self._embed_images, self._towers.prepare, unit_length, gpu_batch=GPU_BATCH * runner.card_factor
        )
        """The network that maps RGB images to unit-length embeddings [D]."""

    def images(self, pictures: Iterable[AnyImage], /) -> Tensor:
        """Preprocess RGB images as the model expects, and return their unit-length embeddings [B, D]."""
        return torch.stack(self._runner.over_images(pictures, self.network)[0]).cpu()

    def texts(self, texts: Sequence[str], /) -> Tensor:
        """Return the unit-length embeddings [B, D] of the texts."""
        return torch.stack(list(self._runner.over(texts, self._of_texts))).cpu()

    @property
    def scale(self) -> float:
        """The model's logit scale: the factor that turns a cosine similarity into a logit."""
        return float(self._load_tower("text").logit_scale.detach().exp())

    def _embed_images(self, batch: list[Tensor]) -> Any:
        return self._load_tower("vision").encode_image(self._runner.upload(torch.stack(batch)))

    def _embed_texts(self, batch: list[str]) -> Any:
        return self._load_tower("text").encode_text(self._towers.tokenize(batch).to(self._runner.device))

    def _load_tower(self, tower: Tower) -> Any:
        if tower not in self._loaded:
            with self._loading():
                self._loaded[tower] = model = self._towers.with_tower(tower)
            if tower == "vision":  # The text tower is no module of its own, and embeds few texts.
                self._runner.prepare_network(model.visual)
        return self._loaded[tower]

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
"""Any model that embeds images and texts in a shared space."""
