"""Load the encoders of the rewards `clip` and `likeness`, once for all rewards that name the same encoder.

Shapes: B images, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache

import torch
from PIL import Image
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.jobs.common.encoders.encoder import load_encoder
from nextscale.jobs.common.encoders.encoder_kind import FIX, SEMANTIC_SETTING, published_config
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder, unit_length
from nextscale.jobs.common.runtime.batch_runner import ON_CPU, Runner
from nextscale.jobs.common.runtime.decoding import AnyImage
from nextscale.jobs.curate.pictures.embedders import Embedder, OpenClip
from nextscale.jobs.curate.pictures.settings import AnyEmbedder, OpenClipEmbedder, TransformersEmbedder
from nextscale.jobs.reinforce.settings import SEMANTIC, ClipReward, EncoderReward, ReinforceSettings
from nextscale.model.exports.errors import blame_setting

CACHED_PROMPTS = 1024
"""The number of prompts for which a reward keeps the embeddings of the text or of the real images."""


class SharedEncoder:
    """An encoder that embeds a group of images only once, even if several rewards request the embeddings."""

    def __init__(self, embedder: Embedder) -> None:
        self.embedder = embedder
        self.text = lru_cache(CACHED_PROMPTS)(lambda text: embedder.texts([text])[0])
        """A function that returns the unit-length embedding [D] of a text."""
        self._last: dict[int | None, dict[int, tuple[Image.Image, Tensor]]] = {}
        """For each side, the latest images by id, with their embeddings. The images keep their ids unique."""

    def images(self, images: Sequence[Image.Image], side: int | None = None) -> Tensor:
        """Return the result of `embed`, which is reused if the latest embedding included all these images."""
        if not all(id(image) in self._last.get(side, {}) for image in images):
            embedded = zip(images, self.embed(images, side), strict=True)
            self._last[side] = {id(image): (image, one_D) for image, one_D in embedded}
        return torch.stack([self._last[side][id(image)][1] for image in images])

    def embed_ahead(self, images: Sequence[Image.Image]) -> None:
        """Embed the images of several groups together, at each side that a reward has requested so far."""
        for side in self._last:
            self.images(images, side)

    def embed(self, images: Iterable[AnyImage], side: int | None = None) -> Tensor:
        """Return the unit-length embeddings [B, D] of the images, on the CPU.

        An encoder from transformers sees the images at `side` pixels, if given. Others have a fixed size.
        """
        if side and isinstance(self.embedder, PublishedEncoder):
            return unit_length(self.embedder.features(images, side))
        return self.embedder.images(images)


class RewardEncoders:
    """The encoders that one process has loaded for its rewards."""

    def __init__(self, runner: Runner = ON_CPU, semantic: str | None = None) -> None:
        """Start without any encoder. `semantic` is the name or folder of the project's semantic encoder."""
        self._runner, self._semantic = runner, semantic
        self._loaded: dict[AnyEmbedder, SharedEncoder] = {}

    def open(self, name: str, reward: EncoderReward) -> SharedEncoder:
        """Return the encoder of the reward with this name, and load the encoder if no other reward has.

        Raises:
            UserError: the encoder cannot be loaded, or lacks the text tower that the reward needs.
        """
        check_reward_encoder(name, reward, self._semantic)
        encoder = reward.chosen_encoder
        if encoder not in self._loaded:
            place, setting = _find_weights(name, reward, self._semantic)
            if place is None:
                fix = f"Set {SEMANTIC_SETTING}, or choose an encoder of another kind"
                raise UserError("the project has no semantic encoder", setting, fix)
            int8 = isinstance(encoder, TransformersEmbedder) and encoder.precision == "int8"
            self._loaded[encoder] = SharedEncoder(
                OpenClip(place, setting, self._runner)
                if isinstance(encoder, OpenClipEmbedder)
                else load_encoder(place, runner=self._runner, int8=int8, setting=setting)
            )
        return self._loaded[encoder]

    def embed_ahead(self, images: Sequence[Image.Image]) -> None:
        """Let every encoder embed the images of several groups at once, before each group is scored."""
        for encoder in self._loaded.values():
            # The rewards meet the same error again, and report it for the group that has caused it.
            with suppress(Exception):
                encoder.embed_ahead(images)


def find_semantic_encoder(settings: ReinforceSettings, inputs: Mapping[str, Sequence[str]]) -> str | None:
    """Return the name or folder of the project's semantic encoder, or None if no reward uses that encoder."""
    return settings.semantic or next(iter(inputs.get(SEMANTIC, ())), None)


def check_reward_encoder(name: str, reward: EncoderReward, semantic: str | None) -> None:
    """Check that a reward's encoder from transformers suits the reward, without loading its weights.

    Raises:
        UserError: the encoder is unavailable or unsupported, or lacks the text tower that `clip` needs.
    """
    place, setting = _find_weights(name, reward, semantic)
    if place is None or isinstance(reward.chosen_encoder, OpenClipEmbedder):
        return
    with blame_setting(setting, FIX):
        if (config := published_config(place)) is None:
            return
        config.require_embeddings()
        if isinstance(reward, ClipReward):
            if not config.has_text:
                fix = "Use SigLIP or CLIP, or the reward `kind: likeness`"
                raise UserError(
                    f"{config.name!r} embeds no text, which the reward `clip` needs", setting, fix
                )
            config.text_tokenizer()


def _find_weights(name: str, reward: EncoderReward, semantic: str | None) -> tuple[str | None, str]:
    """Return the name or folder of a reward's encoder, and the recipe key to cite in errors."""
    where, encoder = f"reinforcement.rewards.{name}", reward.chosen_encoder
    if isinstance(encoder, OpenClipEmbedder | TransformersEmbedder):
        return encoder.model, f"{where}.encoder.model" if reward.encoder else f"{where}.model"
    return semantic, f"{where}.encoder"
