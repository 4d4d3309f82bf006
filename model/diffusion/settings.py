"""Define the settings that a trained diffusion decoder needs: its backbone and its sampling."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Literal, Self

from pydantic import Field

from nextscale.infra.config.section import Section, Weights


class Small(Section):
    """A pixel-space UNet of two million parameters, which is trained from scratch and suits a laptop."""

    kind: Literal["small"] = "small"


class Unet(Section):
    """A pretrained model with the architecture of Stable Diffusion 1 or 2. Its whole UNet is fine-tuned."""

    kind: Literal["unet"] = "unet"
    pretrained: Annotated[str, Weights("pipeline")]
    """The pretrained model: a folder in diffusers' format, or a name on Hugging Face."""


class Flux(Section):
    """A pretrained model with the architecture of FLUX.1, of any depth. It is fine-tuned with LoRA."""

    kind: Literal["flux"] = "flux"
    pretrained: Annotated[str, Weights("pipeline")]
    """The pretrained model: a folder in diffusers' format, or a name on Hugging Face."""
    lora_rank: int = Field(default=64, ge=1)
    """The rank of the LoRA adapter that is trained on FLUX's transformer."""


BackboneSettings = Annotated[Small | Unet | Flux, Field(discriminator="kind")]


class Denoising(Section):
    """Sampling settings of the diffusion decoder."""

    steps: int = Field(default=20, ge=1, le=1000)
    """The number of denoising steps per image."""
    guidance: float = Field(default=1.0, ge=0)
    """The classifier-free guidance scale for the caption; 1 means no guidance."""
    code_guidance: float = Field(default=1.0, ge=0)
    """The guidance scale for the image codes. Each scale other than 1 adds a forward pass per step."""

    @property
    def weights(self) -> tuple[float, float, float]:
        """The weights of the three predictions that guidance combines (Brooks et al. 2023).

        The predictions are made with codes and caption, with codes alone, and with neither.
        """
        return self.guidance, self.code_guidance - self.guidance, 1 - self.code_guidance


class Refinement(Section):
    """The settings that a trained diffusion decoder needs for inference: its backbone and its sampling."""

    backbone: BackboneSettings = Small()
    """The diffusion model that the decoder is built on."""
    sampling: Denoising = Denoising()


@dataclass(frozen=True)
class Refiner:
    """A reference to a trained diffusion decoder's weights, with its inference settings."""

    weights: str
    """The location of the weights: a finished `diffusion/<stage>` output, or a folder."""
    refinement: Refinement

    @classmethod
    def among(cls, inputs: Mapping[str, Sequence[str]], refinement: Refinement | None) -> Self | None:
        """Return the diffusion decoder that is among a job's inputs, or None if `refinement` is None."""
        if refinement is None:
            return None
        ((weights,),) = (folders for key, folders in inputs.items() if key.startswith("diffusion/"))
        return cls(weights, refinement)
