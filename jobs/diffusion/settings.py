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
    """A UNet of two million parameters in pixel space, trained from scratch; for a laptop."""

    kind: Literal["small"] = "small"


class Unet(Section):
    """A pretrained model with the architecture of Stable Diffusion 1 or 2. Its whole UNet is fine-tuned."""

    kind: Literal["unet"] = "unet"
    pretrained: Annotated[str, Weights("pipeline")]
    """A folder in diffusers' format, or its name on Hugging Face."""


class Flux(Section):
    """A pretrained model with the architecture of FLUX.1, of any depth. It is fine-tuned with LoRA."""

    kind: Literal["flux"] = "flux"
    pretrained: Annotated[str, Weights("pipeline")]
    """A folder in diffusers' format, or its name on Hugging Face."""
    lora_rank: int = Field(default=64, ge=1)
    """Rank of the LoRA."""


BackboneSettings = Annotated[Small | Unet | Flux, Field(discriminator="kind")]


class Denoising(Section):
    """Sampling settings of the diffusion decoder."""

    steps: int = Field(default=20, ge=1, le=1000)
    """Denoising steps."""
    guidance: float = Field(default=1.0, ge=0)
    """Classifier-free guidance scale of the caption; 1: no guidance."""
    code_guidance: float = Field(default=1.0, ge=0)
    """Guidance scale of the codes. Each scale other than 1 costs another forward pass per step."""

    @property
    def weights(self) -> tuple[float, float, float]:
        """Of the outputs with codes and caption, with codes alone, and with neither (Brooks et al. 2023)."""
        return self.guidance, self.code_guidance - self.guidance, 1 - self.code_guidance


class Refinement(Section):
    """What a trained diffusion decoder needs for inference, besides its weights."""

    backbone: BackboneSettings = Small()
    """The denoising network."""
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
    """One of the diffusion decoder's two training stages (paper 3.3)."""

    steps: int = Field(ge=1)
    """Optimizer steps."""
    batch_size: int = Field(default=8, ge=1)
    """Global batch size in images; a multiple of `workers`."""
    learning_rate: float = Field(default=1e-4, gt=0)
    """Peak learning rate."""
    warmup_steps: int = Field(default=50, ge=0)
    """Steps of linear learning rate warm-up."""
    workers: int = Field(default=1, ge=1)
    """Data-parallel workers."""
    threads: int = Field(default=1, ge=1)
    """CPU threads per worker. Rounding depends on it, so it is never taken from the machine."""
    pictures_at_once: int | None = Field(default=None, ge=1)
    """Micro-batch size of a worker (gradient accumulation); null: its whole share of a step."""
    gradient_checkpointing: bool = False
    """Recompute activations: far less memory for a third more compute."""
    checkpoint_every: int = Field(default=200, ge=1)
    """Steps between checkpoints."""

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
    """The resolution level of the codes. A stage skips images that are smaller than its output."""
    synthetic: list[str] = Field(default=[])
    """Which images are model-generated: parts of a mix, folders or files, as prefixes of record names."""
    data: Data | None = None
    """The images to train on; null as in the paper: `synthetic` for a pretrained UNet, `real` for FLUX, else
    `all`."""
    base: DiffusionStage
    """Stage 1: at the tokenizer's resolution."""
    upsampling: DiffusionStage | None = None
    """Stage 2: at twice the width and height, from the same codes; null: none."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.trained_on == "synthetic" and not self.synthetic:
            raise ValueError("it trains on synthetic images: list them in `synthetic`, or set `data: all`")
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
