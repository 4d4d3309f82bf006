"""Define the recipe's `diffusion` section, and the settings of the diffusion decoder's jobs."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.config.section import Section, Weights
from nextscale.jobs.tokenize.tokenizer.settings import TokenizerEvaluation
from nextscale.model.diffusion.settings import (
    BackboneSettings,
    Refinement,
)
from nextscale.model.levels import Level

StageName = Literal["base", "upsampling"]

UPSCALE: dict[StageName, int] = {"base": 1, "upsampling": 2}
"""The ratio of each training stage's output side to the tokenizer's output side."""


class DiffusionStage(Section):
    """One of the diffusion decoder's two training stages (paper 3.3)."""

    steps: int = Field(ge=1)
    """The number of optimizer steps."""
    batch_size: int = Field(default=8, ge=1)
    """The global batch size in images, which must be a multiple of `workers`."""
    learning_rate: float = Field(default=1e-4, gt=0)
    """The peak learning rate."""
    warmup_steps: int = Field(default=50, ge=0)
    """The number of steps of linear learning rate warm-up."""
    workers: int = Field(default=1, ge=1)
    """The number of data-parallel workers."""
    threads: int = Field(default=1, ge=1)
    """The number of CPU threads per worker. It affects rounding, so it is never taken from the machine."""
    pictures_at_once: int | None = Field(default=None, ge=1)
    """The micro-batch size per worker, for gradient accumulation. null means the worker's whole batch."""
    gradient_checkpointing: bool = False
    """Whether to recompute activations, which takes far less memory and a third more compute."""
    checkpoint_every: int = Field(default=200, ge=1)
    """The number of steps between checkpoints."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.batch_size % self.workers:
            raise ValueError(f"batch_size {self.batch_size} is not a multiple of workers {self.workers}")
        return self


Data = Literal["synthetic", "real", "all"]

_PAPERS_DATA: dict[str, Data] = {"unet": "synthetic", "flux": "real", "small": "all"}


class Diffusion(Refinement):
    """The diffusion decoder. It trains on the curated images of `tokenizer.drops`."""

    level: str
    """The resolution level of the input codes. A stage skips images that are smaller than its output."""
    synthetic: list[str] = Field(default=[])
    """The prefixes of record names (parts of a mix, folders or files) whose images are model-generated."""
    data: Data | None = None
    """The kind of images to train on.

    null follows the paper: `synthetic` for a pretrained UNet, `real` for FLUX, and otherwise `all`.
    """
    base: DiffusionStage
    """The first training stage, at the tokenizer's resolution."""
    upsampling: DiffusionStage | None = None
    """The second training stage, at twice the width and height from the same codes. null skips it."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.trained_on == "synthetic" and not self.synthetic:
            raise ValueError("it trains on synthetic images: list them in `synthetic`, or set `data: all`")
        return self

    @property
    def trained_on(self) -> Data:
        """The kind of images to train on: the value of `data`, or else the default for the backbone."""
        return self.data or _PAPERS_DATA[self.backbone.kind]

    @property
    def stages(self) -> dict[StageName, DiffusionStage]:
        """The configured training stages by name, in the order in which they run."""
        return {name: stage for name in UPSCALE if (stage := getattr(self, name))}

    @property
    def last(self) -> str:
        """The asset key of the last training stage, whose output is the finished decoder."""
        return f"diffusion/{list(self.stages)[-1]}"

    @property
    def refinement(self) -> Refinement:
        """The inference settings of this section (backbone and sampling), without the training settings."""
        return Refinement(backbone=self.backbone, sampling=self.sampling)


class DiffusionSettings(Section):
    """The settings of the training job `diffusion/<stage>`.

    Its inputs are all drops of `t2i/captioned`, `tokenizer/joint`, and the previous diffusion stage if there
    is one.
    """

    stage_name: StageName
    stage: DiffusionStage
    backbone: BackboneSettings
    level: Level
    data: Data = "all"
    synthetic: list[str] = Field(default=[])
    forgotten: list[str] = Field(default=[])
    """The ids of documents that were taken down, and must not be trained on."""


class DiffusionEvaluationSettings(Section):
    """The settings of the job `evaluation/diffusion`.

    Its inputs are all drops of `t2i/captioned`, `tokenizer/decoder`, and each `diffusion/<stage>`.
    """

    refinement: Refinement
    level: Level
    evaluation: TokenizerEvaluation
    vgg16: Annotated[str | None, Weights("path")] = None
    forgotten: list[str] = Field(default=[])
