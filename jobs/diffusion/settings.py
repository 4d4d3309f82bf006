"""The diffusion decoder's section of the recipe, and the settings of its jobs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.section import Section, Weights
from nextscale.jobs.tokenizer.settings import Level, TokenizerEvaluation

StageName = Literal["base", "upsampling"]

UPSCALE: dict[StageName, int] = {"base": 1, "upsampling": 2}
"""The sides of each training's pictures, over those of the tokenizer's."""


class Small(Section):
    """A new UNet of two million weights that works on pixels, for a laptop."""

    kind: Literal["small"] = "small"


class Unet(Section):
    """A published model of Stable Diffusion 1 or 2's shape. Its UNet is trained whole."""

    kind: Literal["unet"] = "unet"
    pretrained: Annotated[str, Weights("pipeline")]
    """A folder in diffusers' format, or its name on Hugging Face."""


class Flux(Section):
    """A published model of FLUX.1's shape, with any number of layers. It learns in a LoRA."""

    kind: Literal["flux"] = "flux"
    pretrained: Annotated[str, Weights("pipeline")]
    """A folder in diffusers' format, or its name on Hugging Face."""
    lora_rank: int = Field(default=64, ge=1)


BackboneSettings = Annotated[Small | Unet | Flux, Field(discriminator="kind")]


class Denoising(Section):
    """How the diffusion decoder draws."""

    steps: int = Field(default=20, ge=1, le=1000)
    guidance: float = Field(default=1.0, ge=0)
    """Weight of the caption; 1 means no guidance."""
    code_guidance: float = Field(default=1.0, ge=0)
    """Weight of the codes. Each guidance that is not 1 takes another pass in every step."""

    @property
    def weights(self) -> tuple[float, float, float]:
        """Of the outputs with codes and caption, with codes alone, and with neither (Brooks et al. 2023)."""
        return self.guidance, self.code_guidance - self.guidance, 1 - self.code_guidance


class Refinement(Section):
    """What it takes to draw with a trained diffusion decoder, besides its weights."""

    backbone: BackboneSettings = Small()
    sampling: Denoising = Denoising()


@dataclass(frozen=True)
class Refiner:
    """A trained diffusion decoder, and how to draw with it."""

    weights: str
    """A finished `diffusion/<stage>`, or a folder."""
    refinement: Refinement

    @classmethod
    def among(cls, inputs: Mapping[str, Sequence[str]], refinement: Refinement | None) -> Self | None:
        """The one among a job's inputs, if the job refines."""
        if refinement is None:
            return None
        ((weights,),) = (folders for key, folders in inputs.items() if key.startswith("diffusion/"))
        return cls(weights, refinement)


class DiffusionStage(Section):
    """One of the two trainings (paper 3.3)."""

    steps: int = Field(ge=1)
    batch_size: int = Field(default=8, ge=1)
    """Pictures per step, over all workers."""
    learning_rate: float = Field(default=1e-4, gt=0)
    warmup_steps: int = Field(default=50, ge=0)
    workers: int = Field(default=1, ge=1)
    threads: int = Field(default=1, ge=1)
    """CPU threads of each worker. Rounding depends on it, so the recipe sets it, never the machine."""
    pictures_at_once: int | None = Field(default=None, ge=1)
    """In a worker's memory; null: its whole share of a step."""
    gradient_checkpointing: bool = False
    """Far less memory for a third more compute."""
    checkpoint_every: int = Field(default=200, ge=1)

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.batch_size % self.workers:
            raise ValueError(f"batch_size {self.batch_size} is not a multiple of workers {self.workers}")
        return self


Data = Literal["synthetic", "real", "all"]

_PAPERS_DATA: dict[str, Data] = {"unet": "synthetic", "flux": "real", "small": "all"}


class Diffusion(Refinement):
    """The diffusion decoder. It learns from the curated pictures of `tokenizer.drops`."""

    level: str
    """Of the codes. Pictures smaller than a training draws them are left out of it."""
    synthetic: list[str] = Field(default=[])
    """Which pictures a model has made: parts of a mix, folders or files, as the names of records begin."""
    data: Data | None = None
    """What to train on; null as in the paper: `synthetic` for a published UNet, `real` for FLUX."""
    base: DiffusionStage
    """At the size that the tokenizer draws."""
    upsampling: DiffusionStage | None = None
    """Then at twice the width and height, from the same codes; null does without."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.trained_on == "synthetic" and not self.synthetic:
            raise ValueError("it trains on synthetic pictures: name them in `synthetic`, or set `data: all`")
        return self

    @property
    def trained_on(self) -> Data:
        """`data`, or its default."""
        return self.data or _PAPERS_DATA[self.backbone.kind]

    @property
    def stages(self) -> dict[StageName, DiffusionStage]:
        """Its trainings, in order."""
        return {name: stage for name in UPSCALE if (stage := getattr(self, name))}

    @property
    def last(self) -> str:
        """The asset with the finished decoder."""
        return f"diffusion/{list(self.stages)[-1]}"

    @property
    def refinement(self) -> Refinement:
        """Without the settings of training."""
        return Refinement(backbone=self.backbone, sampling=self.sampling)


class DiffusionSettings(Section):
    """diffusion/<stage>, inputs t2i/captioned (all drops), tokenizer/joint and the training before."""

    stage_name: StageName
    stage: DiffusionStage
    backbone: BackboneSettings
    level: Level
    data: Data = "all"
    synthetic: list[str] = Field(default=[])
    forgotten: list[str] = Field(default=[])
    """Ids of documents that it must not see."""


class DiffusionEvaluationSettings(Section):
    """evaluation/diffusion, inputs t2i/captioned (all drops), tokenizer/decoder and diffusion/<stage>."""

    refinement: Refinement
    level: Level
    evaluation: TokenizerEvaluation
    vgg16: Annotated[str | None, Weights("path")] = None
    forgotten: list[str] = Field(default=[])
