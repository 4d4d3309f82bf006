"""How pictures are sampled and scored: the sections of the recipe, and the settings of the job."""

from __future__ import annotations

import re
from functools import partial
from operator import eq, not_
from typing import Annotated, Any, Literal

from pydantic import Field, create_model

from nextscale.infra.section import Section, Weights, is_none
from nextscale.jobs.diffusion.settings import Refinement
from nextscale.jobs.models.settings import Model
from nextscale.jobs.tokenizer.settings import Level
from nextscale.model.transformer.sampling_options import DEFAULTS, OPTIONS, TYPES, SamplingOptions

_ALWAYS_WRITTEN = (
    *("guidance", "final_guidance", "image_guidance", "unguided_scales"),
    *("temperature", "final_temperature", "top_k", "top_p"),
)
"""Later options are not written at their default, so that stored settings stay the same, and earlier releases
can read them."""


def _with_sampling_keys(section: type[Section]) -> type[Section]:
    """Give the section a key for each sampling option, with the declared type, bounds, default and help."""
    keys: dict[str, Any] = {}
    for name, option in OPTIONS.items():
        default = DEFAULTS[name]
        exclude_if = None if name in _ALWAYS_WRITTEN else partial(eq, default)
        field = Field(default, description=option.description, exclude_if=exclude_if, **option.bounds)
        keys[name] = (TYPES[name] | None if default is None else TYPES[name], field)
    return create_model(
        section.__name__, __base__=section, __module__=__name__, __doc__=section.__doc__, **keys
    )


@_with_sampling_keys
class Sampling(Section):
    """Sampling settings for images and text."""

    # Type checkers must see the keys that were released as attributes. A new option needs no line here.
    guidance: float = SamplingOptions.guidance
    final_guidance: float | None = SamplingOptions.final_guidance
    image_guidance: float | None = SamplingOptions.image_guidance
    unguided_scales: int = SamplingOptions.unguided_scales
    temperature: float = SamplingOptions.temperature
    final_temperature: float | None = SamplingOptions.final_temperature
    top_k: int = SamplingOptions.top_k
    top_p: float = SamplingOptions.top_p
    text_temperature: float | None = SamplingOptions.text_temperature
    skipped_scales: int = SamplingOptions.skipped_scales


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
