"""How pictures are sampled and scored: the sections of the recipe, and the settings of the job."""

from __future__ import annotations

import re
from operator import not_
from typing import Annotated, Literal

from pydantic import Field

from nextscale.infra.section import Section, is_none
from nextscale.jobs.diffusion.settings import Refinement
from nextscale.jobs.models.settings import Model
from nextscale.jobs.tokenizer.settings import Level


class Sampling(Section):
    """How images and texts are sampled."""

    guidance: float = Field(default=2.0, ge=0)
    final_guidance: float | None = Field(default=None, ge=0)
    """Guidance of the finest scale, linear from `guidance` at the coarsest; null: equal for all."""
    image_guidance: float | None = Field(default=None, ge=0)
    """Guidance by input images, as in edits; null: the same as by the text."""
    unguided_scales: int = Field(default=0, ge=0)
    """How many of the finest scales are sampled without guidance, at half the cost."""
    temperature: float = Field(default=1.0, gt=0)
    final_temperature: float | None = Field(default=None, gt=0)
    """Temperature of the finest scale, linear from `temperature` at the coarsest; null: equal for all."""
    top_k: int = Field(default=0, ge=0)
    """0 keeps all codes."""
    top_p: float = Field(default=1.0, gt=0, le=1)
    text_temperature: float | None = Field(default=None, gt=0, exclude_if=is_none)
    """Of texts; null: 1."""


INCEPTION = "inception"
"""Names the published weights of FID's Inception."""


def is_inception(name: str) -> bool:
    """Whether the name of a judge means FID's Inception: the published one, or a file of weights."""
    return name == INCEPTION or bool(re.search(r"\.pth(@[^/]*)?$", name))


class Evaluation(Section):
    """Prompts that are sampled after a stage and, for the embedded world, scored from the pixels."""

    stages: list[str] = Field(default_factory=list)
    prompts: Literal["scenes", "captions"] | Annotated[int, Field(ge=1, le=2000)] | list[str] = "scenes"
    """`scenes`: fixed prompts of the embedded world, with ground truth; a number: so many random ones.
    Unscored: your own texts, or `captions` for some of those of the curated images."""
    samples_per_prompt: int = Field(default=4, ge=1)
    sampling: Sampling = Sampling()
    refine: bool = Field(default=False, exclude_if=not_)
    """Whether the diffusion decoder draws the pictures."""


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
