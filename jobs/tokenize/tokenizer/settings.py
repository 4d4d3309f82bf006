"""Define the recipe sections for resolution levels and the image tokenizer, and the settings of its jobs."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.config.section import Section, Weights
from nextscale.infra.families import Family
from nextscale.jobs.common.models.settings import SmallDecoderName
from nextscale.jobs.tokenize.semantic.settings import SemanticEncoder
from nextscale.model.levels import Level

LATENTS = "latents-1"
"""The folder in a home's `cache/` that holds the latents of a published autoencoder."""
GPU_LATENTS = f"{LATENTS}/gpu"
"""The folder in a home's `cache/` that holds the latents that a GPU has computed."""


class TokenizerStage(Section):
    """One of the tokenizer's three training stages (paper 3.1)."""

    steps: int = Field(ge=1)
    """The number of optimizer steps."""
    learning_rate: float = Field(default=1e-4, gt=0)
    """The peak learning rate."""
    warmup_steps: int = Field(default=50, ge=0)
    """The number of steps of linear learning rate warm-up."""
    adversarial_start: int | None = Field(default=None, ge=0)
    """The first step that uses the GAN loss (discriminator). Null: the GAN loss is never used."""
    start_from: Annotated[str | None, Weights()] = None
    """A folder with a tokenizer of the same preset, from which the stage's weights are initialised.

    `builtin/joint` and `builtin/decoder` come with this package.
    """
    extra_families: list[Family] = Field(default=[])
    """More data families, such as `[edit]`, on whose images this tokenizer stage trains in addition to `t2i`.

    Add a family if its images have colours or styles that `t2i` lacks. A family that the recipe does not have
    is ignored.
    """


class TokenizerLosses(Section):
    """The weights of the tokenizer's losses. The defaults are TokenFlow's."""

    reconstruction: float = Field(default=1.0, ge=0)
    """The weight of the mean squared error of pixels in [-1, 1]."""
    l1: float = Field(default=0.0, ge=0)
    """The weight of the mean absolute error of pixels. Try 0.3 if you train without the perceptual loss."""
    perceptual: float = Field(default=1.0, ge=0)
    """The weight of the perceptual loss (LPIPS). With 0, no VGG-16 weights are needed."""
    adversarial: float = Field(default=0.5, ge=0)
    """The weight of the GAN hinge loss with a patch discriminator, from step `adversarial_start` on."""
    codebook: float = Field(default=1.0, ge=0)
    """The weight of the VQ codebook loss, which moves codes towards the encoder's outputs."""
    commitment: float = Field(default=0.25, ge=0)
    """The weight of the VQ commitment loss, which moves the encoder's outputs towards their codes."""
    semantic: float = Field(default=1.0, ge=0)
    """The weight of the distillation loss: 1 - cosine of the decoded and the teacher's semantic features."""
    clamp: bool = False
    """Whether reconstructions may overshoot pure black and white without a loss, since decoding clamps them.

    Plain backgrounds then come out clean after a short training, instead of speckled.
    """
    margin: float = Field(default=0.0, ge=0)
    """The weight of a hinge loss that pushes pure black and white beyond the pixel range, to decode exactly.

    It implies `clamp`. Try 0.3 for images on a black or white background.
    """


class TokenizerSizes(Section):
    """Overrides for the sizes of the preset's pixel branch. A null value keeps the preset's size.

    The stride, which a level's `cell` must equal, is `stem` x 2 ^ (number of `multipliers` - 1).
    """

    codebook_size: int | None = Field(default=None, ge=2, le=2**16)
    """The number of codes in the codebook."""
    pixel_width: int | None = Field(default=None, ge=1, le=1024)
    """The dimension of a pixel code."""
    stem: int | None = Field(default=None, ge=1, le=64)
    """The side of the patches that the CNNs fold into channels (space-to-depth). A larger one is cheaper."""
    multipliers: tuple[Annotated[int, Field(ge=1, le=16)], ...] | None = Field(
        default=None, min_length=1, max_length=7
    )
    """The channel multipliers of the CNNs, one per resolution, from fine to coarse."""
    latent_channels: int | None = Field(default=None, ge=1, le=4096)
    """The number of channels between each CNN and its convolution to or from the codes."""
    encoder_channels: int | None = Field(default=None, ge=1, le=1024)
    """The base number of channels of the encoder."""
    encoder_blocks: int | None = Field(default=None, ge=1, le=16)
    """The number of residual blocks per resolution in the encoder."""
    decoder_channels: int | None = Field(default=None, ge=1, le=1024)
    """The base number of channels of the decoder."""
    decoder_blocks: int | None = Field(default=None, ge=0, le=16)
    """The number of residual blocks per resolution in the decoder, minus one."""
    norm_groups: int | None = Field(default=None, ge=1)
    """The number of GroupNorm groups. `encoder_channels` and `decoder_channels` must be multiples of it."""


class TokenizerShared(Section):
    """The settings that the image tokenizer's three training stages have in common."""

    preset: str
    """The tokenizer's architecture. Required without `pretrained`.

    Choose `nextflow` (the paper's), `tokenflow-clipb` or `tokenflow-siglip`, or for CPUs `photo`,
    `thumbnails`, `scenes`, `scenes-128` or `tiny`.
    """
    sizes: TokenizerSizes | None = None
    """Overrides for the preset's sizes."""
    level: str | Annotated[list[str], Field(min_length=1)]
    """The resolution level to train at, or a list of levels. Required without `pretrained`.

    Several levels, such as `["256", "512"]`, share the steps equally.
    """
    batch_size: int = Field(default=16, ge=1)
    """The global batch size in images, which must be a multiple of `workers`.

    With several levels, it applies to the smallest. Larger levels have fewer images per step, with the same
    number of pixels.
    """
    micro_batch: int | None = Field(default=None, ge=1)
    """The number of images per forward pass of a worker at the smallest level, for gradient accumulation.

    It affects only the rounding. Null: the worker's whole part of the batch, or on a GPU as many images as
    fit.
    """
    gradient_checkpointing: bool | None = None
    """Whether to recompute activations in the backward pass, for far less memory and a third more compute.

    Null: only if a GPU needs it.
    """
    workers: int = Field(default=2, ge=1)
    """The number of data-parallel workers."""
    threads: int = Field(default=1, ge=1)
    """The number of CPU threads per worker. It affects rounding, so it is never derived from the machine."""
    checkpoint_every: int = Field(default=200, ge=1)
    """The number of steps between checkpoints."""
    ema: float | None = Field(default=None, gt=0, lt=1)
    """The decay of an exponential moving average (EMA) of the weights, such as 0.9999. Null: no EMA.

    The EMA weights become the stage's output.
    """
    codebook_fit: Literal["kmeans", "damped", "dictionary"] = "kmeans"
    """The method that initialises the codebook.

    `damped` suits the CPU presets and images with flat areas. `dictionary` picks the codes from the cells of
    all images, and is meant for a codebook with room for every distinct cell.
    """
    losses: TokenizerLosses = TokenizerLosses()
    vgg16: Annotated[str | None, Weights("path")] = None
    """A local file with torchvision's VGG-16 weights for LPIPS. Null: use torch's cache, or download them."""
    face_oversampling: int = Field(default=1, ge=1)
    """The number of times per epoch that an image with a face is sampled. With 1, no face detection runs."""
    min_psnr: float = Field(default=15.0, gt=0)
    """The minimum PSNR on held-out images, in dB. Below it, a blocking check fails."""
    min_codebook_use: float = Field(default=0.05, gt=0, le=1)
    """The minimum fraction of the codebook in use. Below it (codebook collapse), a blocking check fails."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.batch_size % self.workers:
            raise ValueError(f"batch_size {self.batch_size} is not a multiple of workers {self.workers}")
        return self

    @property
    def levels(self) -> list[str]:
        """The names of all levels that the tokenizer trains at."""
        return [self.level] if isinstance(self.level, str) else self.level

    def batch_sizes(self, levels: Sequence[Level]) -> list[int]:
        """Return the global batch size at each level, scaled down for levels with larger images.

        Raises:
            ValueError: a batch size cannot be divided equally among the workers.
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
        """Return the micro-batch size of one worker, for a step whose global batch has `images` images."""
        share = max(1, images // workers)
        if self.micro_batch is None:
            return share
        return min(share, max(1, self.micro_batch * images // self.batch_size))


class Tokenizer(TokenizerShared):
    """The image tokenizer: a pretrained one, a published autoencoder, or up to three training stages."""

    pretrained: Annotated[str | None, Weights()] = Field(default=None, min_length=1)
    """A pretrained tokenizer to use frozen, instead of training one.

    Give `builtin`, an exported model (a folder or Hugging Face name), a folder written by `import-tokenizer`,
    or a checkpoint file of TokenFlow, VAR or Switti (`owner/name/file` on Hugging Face). No other key is then
    needed, and the keys of the three stages are ignored.
    """
    autoencoder: Annotated[str | None, Weights("pipeline")] = Field(default=None, min_length=1)
    """A diffusers `AutoencoderKL` or `AutoencoderTiny` to use frozen, so that only a codebook is fitted.

    Examples are `stabilityai/sd-vae-ft-mse` and a pipeline's `owner/name/vae`. The codebook has
    `sizes.codebook_size` codes (default: 1,024), and is fitted at `level` (default: the first level in use).
    The three stages are ignored, and `pretrained` takes precedence.
    """
    small_decoder: SmallDecoderName = Field(default=None, min_length=1)
    """A fast approximation of a published autoencoder's decoder, for GRPO's rollouts and training previews.

    Give `small-decoder`, which is shipped for `stabilityai/sd-vae-ft-mse`, or the folder or Hugging Face name
    of such a decoder or of an `AutoencoderTiny`. `auto` uses the shipped decoder if the tokenizer has that
    autoencoder, and otherwise none. Evaluations and generated images never use it.
    """
    preset: str | None = None  # type: ignore[assignment]
    level: str | Annotated[list[str], Field(min_length=1)] | None = None  # type: ignore[assignment]
    drops: list[str] | None = Field(default=None, min_length=1)
    """The drops (data partitions) of images to train on, such as `t2i-0000`.

    Null: all drops. A finished tokenizer is frozen either way: it stays in use when the source's files
    change, until `nextscale run --rebuild 'tokenizer/*'`.
    """
    semantic: SemanticEncoder = SemanticEncoder()
    keep_semantic: bool = False
    """Whether to build the asset `tokenizer/semantic` even if neither `joint` nor curation needs it."""
    pixel: TokenizerStage | None = None
    """Training stage 1: the pixel branch alone, so that the semantic branch does not dominate later.

    Required without `pretrained`.
    """
    joint: TokenizerStage | None = None
    """Training stage 2: both branches with a shared index, warm-started. Null: no semantic branch."""
    decoder: TokenizerStage | None = None
    """Training stage 3: a pixel decoder of twice the width and depth, with the indices frozen.

    Null: keep the decoder of the earlier stages.
    """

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
        """Whether the recipe uses a pretrained tokenizer or autoencoder instead of training one."""
        return bool(self.pretrained or self.autoencoder)

    @property
    def levels(self) -> list[str]:
        """The names of the levels at which the tokenizer is trained, or at which its codebook is fitted."""
        return [] if self.pretrained or self.level is None else super().levels

    @property
    def codebook_size(self) -> int | None:
        """The codebook size that `tokenizer.sizes` sets, or None if the recipe does not set it."""
        return self.sizes.codebook_size if self.sizes else None

    @property
    def trainings(self) -> list[str]:
        """The names of the training stages that the recipe configures, in order. Empty if it is frozen."""
        stages = ("pixel", "joint", "decoder")
        return [] if self.is_frozen else [name for name in stages if getattr(self, name)]

    @property
    def semantic_preset(self) -> str:
        """The preset that determines the size of a semantic encoder that the recipe trains."""
        return self.preset or "photo"


class TokenizerEvaluation(Section):
    """The evaluation of the tokenizer's reconstructions (paper 6.6, Table 12)."""

    pictures: int = Field(default=256, ge=2)
    """The maximum number of held-out images to evaluate on."""
    levels: list[str] | None = None
    """The levels to evaluate at.

    Null: the levels that the tokenizer trains at, or for a pretrained tokenizer, the levels that the recipe
    uses.
    """
    lpips: bool = False
    """Whether to compute LPIPS. It needs the VGG-16 weights; see `tokenizer.vgg16`."""
    rfid: bool = False
    """Whether to compute the reconstruction FID (rFID). It needs the Inception weights."""
    inception: Annotated[str | None, Weights("path")] = None
    """A local file with torch-fidelity's Inception weights for rFID. Null: use torch's cache, or download."""


class FaceSettings(Section):
    """The empty settings of the job `tokenizer/faces`, which detects faces in one drop of `t2i/captioned`."""


class CodebookSettings(Section):
    """The settings of the job that builds `tokenizer/joint` by fitting a codebook to a published autoencoder.

    The job's input is `t2i/captioned` (all drops).
    """

    autoencoder: Annotated[str, Weights("pipeline")]
    codebook_size: int | None
    level: Level


class TokenizerSettings(Section):
    """The settings of the job that trains `tokenizer/<stage>`.

    The job's inputs are `t2i/captioned` (all drops), and `tokenizer/faces` (all drops) if faces are
    oversampled. The `joint` stage also reads `tokenizer/pixel` and `tokenizer/semantic`, and the `decoder`
    stage reads `tokenizer/joint`. The curated datasets of `stage.extra_families` are inputs too.
    """

    stage_name: Literal["pixel", "joint", "decoder"]
    stage: TokenizerStage
    tokenizer: TokenizerShared
    level: Level | list[Level]
    """The definition of each level that `tokenizer.level` names."""
    pretrained: Annotated[str | None, Weights()] = None
    """The pretrained semantic encoder for the `joint` stage, if the recipe does not train one."""

    @property
    def levels(self) -> list[Level]:
        """The levels to train at, always as a list."""
        return self.level if isinstance(self.level, list) else [self.level]


class TokenizerEvaluationSettings(Section):
    """The settings of the job `evaluation/tokenizer`.

    The job's inputs are `t2i/captioned` (all drops) and the tokenizer stages to measure.
    """

    evaluation: TokenizerEvaluation
    levels: dict[str, Level]
    vgg16: Annotated[str | None, Weights("path")]
    min_psnr: float | None = None
    """The minimum PSNR for a pretrained tokenizer, which has no training whose check would enforce it."""
