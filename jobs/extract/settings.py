"""The extraction's section of the recipe, and the settings of the job."""

from __future__ import annotations

import math
from operator import not_
from typing import Annotated, Literal

from pydantic import Field

from nextscale.infra.document import Family
from nextscale.infra.section import Section, Weights, is_none
from nextscale.jobs.models.settings import ContextMode
from nextscale.jobs.pack.settings import Portion
from nextscale.jobs.tokenizer.settings import Level
from nextscale.jobs.train.settings import Stage


class SelfCorrection(Section):
    """Self-correction: some input codes are sampled instead of nearest, and the model learns to correct them
    (paper 2.2, 3.2.1)."""

    probability: float = Field(default=1.0, ge=0, le=1)
    """Share of the images to which it applies."""
    share: float = Field(default=0.6, ge=0, le=1)
    """Share of such an image's tokens that are sampled, on every scale but the finest."""
    top_k: int = Field(default=50, ge=1)
    """A sampled token is one of the k nearest codes, chosen uniformly."""


class Views(Section):
    """Data augmentation: several crops and flips of an image, of which training reads one in each epoch. They
    apply to documents with a single image, and multiply the size of their tokens and packs."""

    count: int = Field(default=16, ge=2, le=64)
    """Views of an image. Each has its own self-correction."""
    crop: float = Field(default=0.875, ge=0.5, le=1)
    """Share of each side that a view shows. Crops lie whole cells apart."""
    flip: bool = True
    """Also mirror images, unless their text says "left" or "right". It doubles the time of encoding. Turn it
    off for images with writing."""


class FrameLevel(Level):
    """A resolution level: the multi-scale schedules (aspect ratio buckets) that images are fitted to."""

    max_frames: int = Field(default=5, ge=2)
    """Maximum frames of a video document: 5 at 512 and 3 at 1024 in the paper (5.4). Only extraction applies
    it, so changing it retrains no tokenizer."""


Device = Literal["cpu", "cuda"]


class Tokens(Section):
    """Offline tokenisation (extraction) of the curated documents."""

    self_correction: SelfCorrection = SelfCorrection()
    views: Views | None = Field(default=None, exclude_if=is_none)
    """Crops and flips of each image, such as `{count: 16}`; null: the whole image alone."""
    device: Device = "cpu"
    """The device that encodes images. GPUs round floats differently, so some codes differ."""
    batch_size: int | None = Field(default=None, ge=1, le=4096, exclude_if=is_none)
    """Images that are encoded together, such as 32 for tiny ones on a CPU; a few codes depend on it.
    null: one on a CPU, and 32,768 tokens on a GPU. `inference.batch_size` limits it."""
    only_used: bool = Field(default=False, exclude_if=not_)
    """Encode only documents that some stage selects, and of those a random share that is enough for its
    `tokens` or `steps`. The others are rejected as `unused`."""
    min_psnr: float = Field(default=10.0, ge=0)
    """Minimum PSNR of images decoded from their tokens, in dB; below it, a blocking check fails."""
    max_errored: float = Field(default=0.02, ge=0, le=1)
    """Share of documents that may end in an error before the blocking check fails; one is always allowed."""
    workers: int | None = Field(default=None, ge=1)
    """Parallel workers; null: one per core, or as many as the GPUs allow."""
    gpus_per_worker: float = Field(default=1.0, gt=0)
    """GPUs per worker with `cuda`; below 1, workers share a GPU."""
    prefetch: int = Field(default=64, ge=0)
    """Images that a worker decodes ahead of encoding; with 0, it alternates between the two."""


class TokensSettings(Section):
    """tokens/<name>, inputs curated documents (one drop, or all) and tokenizer/joint; texts need only the
    documents, and no level."""

    tokens: Tokens
    text_tokenizer: Annotated[str, Weights("text")]
    context_mode: ContextMode
    """How images that are only read are fed; a document's size in a pack depends on it."""
    read_again: bool = False
    """Whether predicted images are also read where their document goes on."""
    level_name: str | None = None
    level: Level | None = None
    max_frames: int | None = None
    """For videos: the first frames of a document, and the texts before them, are all that is used."""


class StageUse(Section):
    """What decides how much a stage takes of which documents."""

    weights: dict[str, float]
    portions: dict[str, Portion]
    tokens: float | None
    """How many its packs must hold, with those that are held out; null: all there are."""
    max_tokens: int
    drops: list[str] | None

    @classmethod
    def of(cls, stage: Stage) -> StageUse:
        """That of a stage."""
        tokens = stage.tokens or stage.steps * stage.packs_per_step * stage.packing.max_tokens
        return cls(
            weights={name: stage.mixture[name] for name in stage.portions},
            portions=stage.portions,
            tokens=tokens / (1 - stage.packing.held_out) or None,
            max_tokens=stage.packing.max_tokens,
            drops=stage.drops,
        )

    def tokens_of(self, portion: str) -> float:
        """How many tokens it takes of a portion; infinity for all."""
        return (self.tokens or math.inf) * self.weights[portion] / sum(self.weights.values())


class UsedSettings(Section):
    """used/<family> at one level, inputs the family's curated documents (all drops)."""

    family: Family
    level_name: str
    level: Level
    max_frames: int
    context_mode: ContextMode
    stages: dict[str, StageUse]
    """Those that train on the family at this level."""
