"""Resolution levels, the image tokenizer's sections of the recipe, and the settings of its jobs."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from operator import not_
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.section import Section, Weights, is_none
from nextscale.jobs.semantic.settings import SemanticEncoder
from nextscale.model.scales import ScaleSchedule, level_schedules


class Level(Section):
    """A resolution level: the scale schedules that its images are bucketed into."""

    schedule: Literal["table14"] | list[int]
    """`table14`: the paper's 41 aspect ratios; a list: the sides of square grids, coarse to fine."""
    scales: int | None = Field(default=None, ge=1, le=18)
    """Number of scales, for `table14`: 12 for 256 pixels, 16 for 512, 18 for 1024."""
    cell: int = Field(default=16, ge=1)
    """Pixels per side of a grid cell at the finest scale: the tokenizer's stride (downsampling factor)."""
    margin: int = Field(default=0, ge=0)
    """Pixels per side beyond the last whole cell: SigLIP's 384 pixels are 27 cells of 14, plus 6."""
    pad: bool = Field(default=False, exclude_if=not_)
    """Pad images on a plain background to the schedule's shape, instead of cropping them. Others, such as
    photos, are cropped all the same: a model would learn to generate the bars."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.schedule == "table14" and self.scales is None:
            raise ValueError("a table14 level needs scales: 12, 16 or 18")
        if isinstance(self.schedule, list) and (not self.schedule or self.schedule[0] != 1):
            raise ValueError("a list of grid sides must start with 1")
        return self

    def schedules(self) -> tuple[ScaleSchedule, ...]:
        """The scale schedules of the level."""
        schedules = level_schedules(self.schedule, self.scales, self.cell, self.margin)
        return tuple(replace(one, pad=True) for one in schedules) if self.pad else schedules

    @property
    def pixels(self) -> int:
        """Pixels of its largest pictures."""
        return max(schedule.width * schedule.height for schedule in self.schedules())


class TokenizerStage(Section):
    """One of the tokenizer's three training stages (paper 3.1)."""

    steps: int = Field(ge=1)
    """Optimizer steps."""
    learning_rate: float = Field(default=1e-4, gt=0)
    """Peak learning rate."""
    warmup_steps: int = Field(default=50, ge=0)
    """Steps of linear learning rate warm-up."""
    adversarial_start: int | None = Field(default=None, ge=0)
    """First step with the GAN loss (discriminator); null: never."""
    start_from: Annotated[str | None, Weights()] = Field(default=None, exclude_if=is_none)
    """A folder with a tokenizer of the same preset to initialise from; `builtin/joint` and `builtin/decoder`
    come with this package."""


class TokenizerLosses(Section):
    """Weights of the tokenizer's losses; the defaults are TokenFlow's."""

    reconstruction: float = Field(default=1.0, ge=0)
    """Mean squared error of pixels in [-1, 1]."""
    l1: float = Field(default=0.0, ge=0, exclude_if=not_)
    """Mean absolute error of pixels. Try 0.3 if you train without the perceptual loss."""
    perceptual: float = Field(default=1.0, ge=0)
    """Perceptual loss (LPIPS). With 0, no VGG-16 weights are needed."""
    adversarial: float = Field(default=0.5, ge=0)
    """GAN hinge loss with a patch discriminator, from `adversarial_start` on."""
    codebook: float = Field(default=1.0, ge=0)
    """VQ codebook loss, which moves codes towards the encoder's outputs."""
    commitment: float = Field(default=0.25, ge=0)
    """VQ commitment loss, which moves the encoder's outputs towards their codes."""
    semantic: float = Field(default=1.0, ge=0)
    """Distillation loss: 1 - cosine between the decoded semantic features and the frozen teacher's."""
    clamp: bool = Field(default=False, exclude_if=not_)
    """Whether reconstructions may overshoot pure black and white at no cost, since decoding clamps them.
    Plain backgrounds then come out clean after a short training, instead of speckled."""
    margin: float = Field(default=0.0, ge=0, exclude_if=not_)
    """Hinge loss that pushes pure black and white beyond the pixel range, so that they decode exactly.
    Implies `clamp`. Try 0.3 for images on such a background."""


class TokenizerSizes(Section):
    """Sizes of the pixel branch that replace the preset's; null keeps one.

    The stride, which a level's `cell` must equal, is `stem` x 2 ^ (number of `multipliers` - 1).
    """

    codebook_size: int | None = Field(default=None, ge=2, le=2**16)
    """Number of codes."""
    pixel_width: int | None = Field(default=None, ge=1, le=1024)
    """Dimension of a pixel code."""
    stem: int | None = Field(default=None, ge=1, le=64)
    """Patch size that the CNNs fold into channels (space-to-depth); larger is cheaper."""
    multipliers: tuple[Annotated[int, Field(ge=1, le=16)], ...] | None = Field(
        default=None, min_length=1, max_length=7
    )
    """Channel multipliers, one per resolution of the CNNs, fine to coarse."""
    latent_channels: int | None = Field(default=None, ge=1, le=4096)
    """Channels between a CNN and the convolution from or to the codes."""
    encoder_channels: int | None = Field(default=None, ge=1, le=1024)
    """Base channels of the encoder."""
    encoder_blocks: int | None = Field(default=None, ge=1, le=16)
    """Residual blocks per resolution of the encoder."""
    decoder_channels: int | None = Field(default=None, ge=1, le=1024)
    """Base channels of the decoder."""
    decoder_blocks: int | None = Field(default=None, ge=0, le=16)
    """The decoder has one more residual block per resolution than this."""
    norm_groups: int | None = Field(default=None, ge=1)
    """Groups of GroupNorm; `encoder_channels` and `decoder_channels` must be multiples of it."""


class TokenizerShared(Section):
    """Settings that the image tokenizer's three training stages have in common."""

    preset: str
    """The architecture: `nextflow` (the paper's), `tokenflow-clipb`, `tokenflow-siglip`, or for CPUs `photo`,
    `thumbnails`, `scenes`, `scenes-128` and `tiny`. Required without `pretrained`."""
    sizes: TokenizerSizes | None = Field(default=None, exclude_if=is_none)
    """Overrides of the preset's sizes."""
    level: str | Annotated[list[str], Field(min_length=1)]
    """The resolution level to train on, or several, such as `["256", "512"]`, which share the steps equally.
    Required without `pretrained`."""
    batch_size: int = Field(default=16, ge=1)
    """Global batch size in images; a multiple of `workers`. With several levels, that of the smallest: larger
    levels have fewer images per step, with as many pixels."""
    micro_batch: int | None = Field(default=None, ge=1, exclude_if=is_none)
    """Images per forward pass of a worker at the smallest level (gradient accumulation); it changes only the
    rounding. Null: the worker's whole share of a step, or on a GPU as many as fit."""
    gradient_checkpointing: bool | None = Field(default=None, exclude_if=is_none)
    """Recompute activations: far less memory for a third more compute. Null: only if a GPU needs it."""
    workers: int = Field(default=2, ge=1)
    """Data-parallel workers."""
    threads: int = Field(default=1, ge=1)
    """CPU threads per worker. Rounding depends on it, so it is never taken from the machine."""
    checkpoint_every: int = Field(default=200, ge=1)
    """Steps between checkpoints."""
    ema: float | None = Field(default=None, gt=0, lt=1)
    """Decay of the exponential moving average (EMA) of the weights, such as 0.9999. The EMA weights are the
    stage's output; null: no EMA."""
    codebook_fit: Literal["kmeans", "damped", "dictionary"] = Field(
        default="kmeans", exclude_if=lambda fit: fit == "kmeans"
    )
    """Codebook initialisation. `damped` suits the presets for CPUs and images with flat areas. `dictionary`
    picks codes among the cells of all images, for a codebook with room for each distinct cell."""
    losses: TokenizerLosses = TokenizerLosses()
    vgg16: Annotated[str | None, Weights("path")] = None
    """A local file with torchvision's VGG-16 weights for LPIPS; null: torch's cache or a download."""
    face_oversampling: int = Field(default=1, ge=1)
    """How often an image with a face is sampled per epoch; with 1, no face detection runs."""
    min_psnr: float = Field(default=15.0, gt=0)
    """Minimum PSNR of held-out images, in dB; below it, a blocking check fails."""
    min_codebook_use: float = Field(default=0.05, gt=0, le=1)
    """Minimum codebook utilisation; below it (codebook collapse), a blocking check fails."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.batch_size % self.workers:
            raise ValueError(f"batch_size {self.batch_size} is not a multiple of workers {self.workers}")
        return self

    @property
    def levels(self) -> list[str]:
        """Names of all levels that the tokenizer trains on."""
        return [self.level] if isinstance(self.level, str) else self.level

    def batch_sizes(self, levels: Sequence[Level]) -> list[int]:
        """Pictures per step at each of its levels.

        Raises:
            ValueError: the workers cannot share them equally.
        """
        least = min(level.pixels for level in levels)
        times = [math.ceil(level.pixels / least) for level in levels]
        for name, larger in zip(self.levels, times, strict=True):
            if self.batch_size % (larger * self.workers):
                raise ValueError(
                    f"batch_size {self.batch_size} is not a multiple of {larger * self.workers}: images of "
                    f"level {name!r} are {larger} times as large, and the workers share them equally"
                )
        return [self.batch_size // larger for larger in times]

    def at_once(self, images: int, workers: int) -> int:
        """The size of a micro-batch in a step with so many images, over all workers."""
        share = max(1, images // workers)
        if self.micro_batch is None:
            return share
        return min(share, max(1, self.micro_batch * images // self.batch_size))


class Tokenizer(TokenizerShared):
    """The image tokenizer: a pretrained one, a published autoencoder, or up to three training stages."""

    pretrained: Annotated[str | None, Weights()] = Field(default=None, min_length=1, exclude_if=is_none)
    """A pretrained tokenizer, used frozen: `builtin`, an exported model (folder or hub name), a folder of
    `import-tokenizer`, or a file of TokenFlow, VAR or Switti (`owner/name/file` on the hub). Then no other
    key is needed, and those of the three stages are ignored."""
    autoencoder: Annotated[str | None, Weights("pipeline")] = Field(
        default=None, min_length=1, exclude_if=is_none
    )
    """An `AutoencoderKL` or `AutoencoderTiny` of diffusers, used frozen, such as `stabilityai/sd-vae-ft-mse`
    or a pipeline's `owner/name/vae`. Only a codebook is fitted, with `sizes.codebook_size` codes (1,024), at
    `level` (the first one in use). The three stages are ignored, and `pretrained` goes first."""
    preset: str | None = None  # type: ignore[assignment]
    level: str | Annotated[list[str], Field(min_length=1)] | None = None  # type: ignore[assignment]
    drops: list[str] | None = Field(default=None, min_length=1)
    """Drops of images to train on, such as `t2i-0000`. Null: all, so a new drop retrains the tokenizer and
    extracts all tokens again. Set it once the tokenizer is good."""
    semantic: SemanticEncoder = SemanticEncoder()
    keep_semantic: bool = Field(default=False, exclude_if=not_)
    """Build the asset `tokenizer/semantic` even if neither `joint` nor curation needs it."""
    pixel: TokenizerStage | None = None
    """Stage 1: the pixel branch alone, so that the semantic one does not dominate. Required without
    `pretrained`."""
    joint: TokenizerStage | None = None
    """Stage 2: both branches with a shared index, warm-started; null: no semantic branch."""
    decoder: TokenizerStage | None = None
    """Stage 3: a pixel decoder of twice the width and depth, with the indices frozen; null: keep the
    decoder."""

    @model_validator(mode="after")
    def _can_be_trained(self) -> Self:
        if self.is_frozen:
            return self
        for name in ("preset", "level", "pixel"):
            if getattr(self, name) is None:
                fix = "Add it, or name a finished tokenizer in `pretrained`, or an `autoencoder`"
                raise ValueError(f"{name!r} is missing. {fix}")
        if self.joint and self.pixel and self.joint.start_from and not self.pixel.start_from:
            raise ValueError("joint.start_from needs pixel.start_from, too: the branches share their index")
        return self

    @property
    def is_frozen(self) -> bool:
        """Whether its networks were trained elsewhere."""
        return bool(self.pretrained or self.autoencoder)

    @property
    def levels(self) -> list[str]:
        """Names of all levels that the tokenizer trains on, or that the recipe names for its codebook."""
        return [] if self.pretrained or self.level is None else super().levels

    @property
    def codebook_size(self) -> int | None:
        """The number of codes, if the recipe sets it."""
        return self.sizes.codebook_size if self.sizes else None

    @property
    def trainings(self) -> list[str]:
        """The training stages that it has, in order; none if it is frozen."""
        stages = ("pixel", "joint", "decoder")
        return [] if self.is_frozen else [name for name in stages if getattr(self, name)]

    @property
    def semantic_preset(self) -> str:
        """The preset that sizes a semantic encoder which is trained here."""
        return self.preset or "photo"


class TokenizerEvaluation(Section):
    """Evaluation of the tokenizer's reconstructions (paper 6.6, Table 12)."""

    pictures: int = Field(default=256, ge=2)
    """Maximum number of held-out images."""
    levels: list[str] | None = None
    """Levels to evaluate at; null: those it trains on, or for a pretrained one those that the recipe uses."""
    lpips: bool = False
    """Compute LPIPS; needs VGG-16, see `tokenizer.vgg16`."""
    rfid: bool = False
    """Compute reconstruction FID (rFID); needs Inception."""
    inception: Annotated[str | None, Weights("path")] = None
    """A local file with torch-fidelity's Inception weights for rFID; null: torch's cache or a download."""


class FaceSettings(Section):
    """tokenizer/faces, input t2i/captioned (one drop): which images show a face."""


class CodebookSettings(Section):
    """tokenizer/joint of a published autoencoder, input t2i/captioned (all drops)."""

    autoencoder: Annotated[str, Weights("pipeline")]
    codebook_size: int | None
    level: Level


class TokenizerSettings(Section):
    """tokenizer/<stage>, inputs t2i/captioned (all drops), tokenizer/faces (all drops, if faces are
    oversampled) and what the stage starts from: nothing, tokenizer/pixel and tokenizer/semantic, or
    tokenizer/joint."""

    stage_name: Literal["pixel", "joint", "decoder"]
    stage: TokenizerStage
    tokenizer: TokenizerShared
    level: Level | list[Level]
    """One for each name in `tokenizer.level`."""
    pretrained: Annotated[str | None, Weights()] = None
    """For `joint`: the semantic encoder, if none is trained."""

    @property
    def levels(self) -> list[Level]:
        """All levels to train on."""
        return self.level if isinstance(self.level, list) else [self.level]


class TokenizerEvaluationSettings(Section):
    """evaluation/tokenizer, inputs t2i/captioned (all drops), and the stages to measure."""

    evaluation: TokenizerEvaluation
    levels: dict[str, Level]
    vgg16: Annotated[str | None, Weights("path")]
    min_psnr: float | None = Field(default=None, exclude_if=is_none)
    """For a pretrained tokenizer, which has no training to check it."""
