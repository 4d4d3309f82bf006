"""Define the recipe's `tokens` section, and the settings of the extraction jobs."""

from __future__ import annotations

import math
from typing import Annotated, Literal

from pydantic import Field

from nextscale.infra.config.section import Section, Weights
from nextscale.infra.outputs.document import Family
from nextscale.jobs.common.models.settings import ContextMode
from nextscale.jobs.pack.settings import Portion
from nextscale.jobs.train.settings import Stage
from nextscale.model.levels import Level


class SelfCorrection(Section):
    """Self-correction of image codes, against exposure bias (paper 2.2, 3.2.1).

    Some input codes are sampled instead of being the nearest code, and the model learns to correct them.
    """

    probability: float = Field(default=1.0, ge=0, le=1)
    """The fraction of the images that get self-correction."""
    share: float = Field(default=0.6, ge=0, le=1)
    """The fraction of a self-corrected image's tokens that are sampled, on every scale but the finest."""
    top_k: int = Field(default=50, ge=1)
    """The number of nearest codes from which a sampled token is chosen uniformly."""


class Views(Section):
    """Data augmentation: several crops and flips (views) of each image, of which each epoch reads one.

    Views apply to documents with a single image, and multiply the size of their token files and packs.
    """

    count: int = Field(default=16, ge=2, le=64)
    """The number of views of each image. Each view has its own self-correction."""
    crop: float = Field(default=0.875, ge=0.5, le=1)
    """The fraction of each side of the image that a view shows. Crops are offset by whole cells."""
    flip: bool = True
    """Whether views also mirror the image, unless its text says "left" or "right".

    Mirroring doubles the encoding time. Turn it off for images that contain writing.
    """


Device = Literal["cpu", "cuda"]


class Tokens(Section):
    """Offline tokenisation (extraction) of the curated documents."""

    self_correction: SelfCorrection = SelfCorrection()
    views: Views | None = None
    """The augmented crops and flips of each image, such as `{count: 16}`. Null: only the whole image."""
    device: Device = "cpu"
    """The device that encodes images. GPUs round floats differently, so some codes differ."""
    batch_size: int | None = Field(default=None, ge=1, le=4096)
    """The number of images that are encoded together, such as 32 for tiny images on a CPU.

    It affects rounding, and thus a few codes. Null: one image on a CPU. On a GPU, it is up to 32 images, by
    the card and its free memory. `inference.batch_size` limits it.
    """
    only_used: bool = False
    """Whether to encode only as many documents as the stages will use.

    These are a random sample of the documents that a stage selects, large enough for its `tokens` or `steps`.
    The other documents are rejected as `unused`.
    """
    min_psnr: float = Field(default=10.0, ge=0)
    """The minimum PSNR, in dB, of images decoded from their tokens. Below it, a blocking check fails."""
    max_errored: float = Field(default=0.02, ge=0, le=1)
    """The fraction of documents that may end in an error before a blocking check fails.

    One such document is always allowed.
    """
    workers: int | None = Field(default=None, ge=1)
    """The number of parallel workers. Null: one per core, or as many as the GPUs allow."""
    gpus_per_worker: float = Field(default=1.0, gt=0)
    """The number of GPUs per worker with `device: cuda`. Below 1, several workers share a GPU."""
    prefetch: int = Field(default=64, ge=0)
    """The number of images that a worker decodes ahead of encoding. With 0, it alternates between the two."""


class TokensSettings(Section):
    """The settings of the job that builds `tokens/<name>`.

    The job's inputs are curated documents (one drop, or all) and `tokenizer/joint`. Text documents need no
    image tokenizer and no level.
    """

    tokens: Tokens
    text_tokenizer: Annotated[str, Weights("text")]
    context_mode: ContextMode
    """The way in which conditioning images are fed to the transformer, which affects a document's length."""
    read_again: bool = False
    """Whether a predicted image is repeated as a conditioning image if its document continues after it."""
    level_name: str | None = None
    level: Level | None = None
    max_frames: int | None = None
    """The maximum number of images in an interleaved document. Everything after the last is dropped."""


class StageUse(Section):
    """The settings of a training stage that determine which documents it uses, and how many tokens."""

    weights: dict[str, float]
    portions: dict[str, Portion]
    tokens: float | None
    """The number of tokens that the stage's packs must hold, including held-out ones. None: all available."""
    max_tokens: int
    drops: list[str] | None

    @classmethod
    def of(cls, stage: Stage) -> StageUse:
        """Extract the data requirements of a training stage from its recipe section."""
        tokens = stage.tokens or stage.steps * stage.packs_per_step * stage.packing.max_tokens
        return cls(
            weights={name: stage.mixture[name] for name in stage.portions},
            portions=stage.portions,
            tokens=tokens / (1 - stage.packing.held_out) or None,
            max_tokens=stage.packing.max_tokens,
            drops=stage.drops,
        )

    def tokens_of(self, portion: str) -> float:
        """Return the number of tokens that the stage needs from a portion, or infinity if it uses all."""
        return (self.tokens or math.inf) * self.weights[portion] / sum(self.weights.values())


class UsedSettings(Section):
    """The settings of the job that builds `used/<family>` at one level.

    The job's input is the family's curated documents (all drops).
    """

    family: Family
    level_name: str
    level: Level
    max_frames: int
    context_mode: ContextMode
    stages: dict[str, StageUse]
    """The data requirements of the stages that train on the family at this level, keyed by stage name."""
