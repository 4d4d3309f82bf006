"""How pictures are sampled and scored: the sections of the recipe, and the settings of the job."""

from __future__ import annotations

import re
from operator import not_
from typing import Annotated, Literal

from pydantic import Field

from nextscale.infra.section import Section, Weights, is_none
from nextscale.jobs.diffusion.settings import Refinement
from nextscale.jobs.models.settings import Model
from nextscale.jobs.tokenizer.settings import Level


class Sampling(Section):
    """Sampling settings for images and text."""

    guidance: float = Field(default=2.0, ge=0)
    """Classifier-free guidance (CFG) scale; 1: no guidance."""
    final_guidance: float | None = Field(default=None, ge=0)
    """CFG scale at the finest scale, linear from `guidance` at the coarsest; null: constant."""
    image_guidance: float | None = Field(default=None, ge=0)
    """CFG scale of input images, as in edits; null: the same as of the text."""
    unguided_scales: int = Field(default=0, ge=0)
    """How many of the finest scales are sampled without guidance, at half the cost."""
    temperature: float = Field(default=1.0, gt=0)
    """Sampling temperature of image codes."""
    final_temperature: float | None = Field(default=None, gt=0)
    """Temperature at the finest scale, linear from `temperature` at the coarsest; null: constant."""
    top_k: int = Field(default=0, ge=0)
    """Top-k sampling of image codes; 0 keeps all."""
    top_p: float = Field(default=1.0, gt=0, le=1)
    """Nucleus (top-p) sampling of image codes; 1 keeps all."""
    text_temperature: float | None = Field(default=None, gt=0, exclude_if=is_none)
    """Sampling temperature of text; null: 1."""
    skipped_scales: int = Field(default=0, ge=0, exclude_if=not_)
    """How many of the finest scales are left out: faster, with less detail. Not in interleaved documents."""


INCEPTION = "inception"
"""Names the published weights of FID's Inception."""


def is_inception(name: str) -> bool:
    """Whether the name of a judge means FID's Inception: the published one, or a file of weights."""
    return name == INCEPTION or bool(re.search(r"\.pth(@[^/]*)?$", name))


Prompts = Literal["scenes", "captions"] | Annotated[int, Field(ge=1, le=2000)] | list[str]


class Evaluation(Section):
    """Fixed prompts that are sampled after a stage; those about synthetic scenes are scored from the
    pixels."""

    stages: list[str] = Field(default_factory=list)
    """The stages after which the prompts are sampled; `rl` is the GRPO training. The others also sample four
    of them at every checkpoint."""
    prompts: Prompts = "scenes"
    """`scenes`: fixed prompts about synthetic scenes, with ground truth; a number: that many random ones.
    Your own texts, or `captions` for some captions of the curated images, are scored by `metrics`."""
    samples_per_prompt: int = Field(default=4, ge=1)
    """Images per prompt."""
    sampling: Sampling = Sampling()
    refine: bool = Field(default=False, exclude_if=not_)
    """Decode the images with the diffusion decoder."""


CAPTIONS = 8
"""How many prompts `prompts: captions` takes at most."""


class EvaluateSettings(Section):
    """evaluation/<stage>/fixed_prompts, inputs training/<stage>, tokenizer/decoder and, to refine, the last
    of diffusion/<stage>."""

    evaluation: Evaluation
    level: Level
    model: Model
    keep_every: int | None = None
    """The stage's: some prompts are also sampled from each checkpoint that it has kept."""
    refinement: Refinement | None = Field(default=None, exclude_if=is_none)


class InContextSettings(Section):
    """evaluation/<stage>/in_context, inputs training/<stage>, tokenizer/decoder and in_context/composed."""

    queries: int
    held_out: float
    """The share that all the model's stages hold out."""
    sampling: Sampling
    level: Level
    model: Model


LEAST_IMAGES = 32
"""In each set, for a Fréchet distance, precision and recall."""


class Metrics(Section):
    """Scores of generated images by published encoders, beside those of real images: docs/evaluation.md."""

    stages: list[str] | None = None
    """The stages to evaluate; null: the last of `evaluation.stages`, or else the last of all."""
    samples: int = Field(default=100, ge=1, le=50_000)
    """Images in each set that is compared; fewer if fewer are held out."""
    searched: int = Field(default=2000, ge=1, le=200_000)
    """Training images in the nearest-neighbour search for memorisation; at least `samples` are searched."""
    encoder: Annotated[str | None, Weights()] = "facebook/dinov2-small"
    """Feature extractor for distances: DINOv2, SigLIP or CLIP; for FID, `inception` or a .pth file of it;
    null: none."""
    encoder_size: int | None = Field(default=112, ge=16, le=1024)
    """Input resolution of `encoder`, in pixels; null: its native one."""
    text_encoder: Annotated[str | None, Weights()] = "google/siglip-base-patch16-224"
    """Model for image-text similarity (CLIP score): SigLIP or CLIP; null: none."""
    text_encoder_size: int | None = Field(default=None, ge=16, le=1024)
    """Input resolution of `text_encoder`, in pixels; null: its native one."""
    threads: int = Field(default=2, ge=1)
    """CPU threads; the last digits of embeddings depend on it."""


class MetricsSettings(Section):
    """evaluation/<stage>/metrics, inputs training/<stage>, tokenizer/decoder, t2i/captioned (all drops), the
    packs in `trained_on` and, for the recipe's own prompts, evaluation/<stage>/fixed_prompts."""

    metrics: Metrics
    sampling: Sampling
    level: Level
    model: Model
    trained_on: list[str]
    """The stages whose captioned images the model has seen, the latest first."""
    held_out: float
    """The share that all its stages hold out."""
    inception: Annotated[str | None, Weights("path")] = None
    """The weights for an FID beside the encoder's distance."""

    @property
    def judges(self) -> dict[str, tuple[str, int | None]]:
        """The name and image size of each judge, by the setting that names it."""
        named = {
            ENCODER: (self.metrics.encoder, self.metrics.encoder_size),
            TEXT_ENCODER: (self.metrics.text_encoder, self.metrics.text_encoder_size),
            FID: (self.inception, None),
        }
        return {setting: (name, size) for setting, (name, size) in named.items() if name}


ENCODER, TEXT_ENCODER, FID = "metrics.encoder", "metrics.text_encoder", "tokenizer_evaluation.inception"
