"""Define the recipe sections for sampling and evaluation, and the settings of the evaluation jobs."""

from __future__ import annotations

import re
from typing import Annotated, Literal

from pydantic import Field

from nextscale.infra.config.section import Section, Weights
from nextscale.jobs.common.models.settings import Model
from nextscale.model.diffusion.settings import Refinement
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level

INCEPTION = "inception"
"""The judge name that selects the published weights of FID's Inception network."""


def is_inception(name: str) -> bool:
    """Return whether a judge's name selects FID's Inception network: `inception`, or a `.pth` file."""
    return name == INCEPTION or bool(re.search(r"\.pth(@[^/]*)?$", name))


Prompts = Literal["scenes", "captions"] | Annotated[int, Field(ge=1, le=2000)] | list[str]


class Evaluation(Section):
    """The evaluation that generates images from fixed prompts after a training stage.

    Images of prompts about synthetic scenes are scored from their pixels.
    """

    stages: list[str] = Field(default_factory=list)
    """The stages after which images are generated from the prompts; `rl` is the GRPO training.

    The listed stages, except `rl`, also sample four of the prompts at every checkpoint. Listed or not, a
    stage of more than four minutes samples them by the clock, unless `prompts` is empty.
    """
    prompts: Prompts = "scenes"
    """The prompts to generate images from.

    `scenes` selects fixed prompts about synthetic scenes, and a number selects that many random ones; both
    have a ground truth. You can also give a list of your own prompts, which may be empty, or `captions` to
    use a few captions of the curated images; these are scored by `metrics`.
    """
    samples_per_prompt: int = Field(default=4, ge=1)
    """The number of images to generate for each prompt."""
    sampling: Sampling = Sampling()
    refine: bool = False
    """Whether to decode the images with the diffusion decoder instead of the tokenizer's decoder."""


CAPTIONS = 8
"""The maximum number of captions that `prompts: captions` uses as prompts."""


class EvaluateSettings(Section):
    """The settings of the job `evaluation/<stage>/fixed_prompts`.

    Its inputs are `training/<stage>` and `tokenizer/decoder`. With `refine`, the last `diffusion/<stage>` is
    also an input.
    """

    evaluation: Evaluation
    level: Level
    model: Model
    keep_every: int | None = None
    """The stage's interval between kept checkpoints. Some prompts are also sampled from each of those."""
    refinement: Refinement | None = None


class InContextSettings(Section):
    """The settings of the job `evaluation/<stage>/in_context`.

    Its inputs are `training/<stage>`, `tokenizer/decoder` and `in_context/composed`.
    """

    queries: int
    held_out: float
    """The fraction of documents that every training stage of the model holds out."""
    sampling: Sampling
    level: Level
    model: Model


LEAST_IMAGES = 32
"""The minimum number of images in each set for computing the Fréchet distance, precision and recall."""


class Metrics(Section):
    """Metrics from pretrained encoders, on generated and real images: docs/reference/evaluation.md."""

    stages: list[str] | None = None
    """The stages to evaluate. null means the last of `evaluation.stages`, or else the last stage."""
    samples: int = Field(default=100, ge=1, le=50_000)
    """The number of images in each set that is compared. It is lower if fewer images are held out."""
    searched: int = Field(default=2000, ge=1, le=200_000)
    """The number of training images that are searched for memorised copies, but at least `samples`."""
    encoder: Annotated[str | None, Weights()] = "facebook/dinov2-small"
    """The feature extractor for distances between images: DINOv2, SigLIP or CLIP.

    For FID, use `inception` or a .pth file with its weights. null turns these metrics off.
    """
    encoder_size: int | None = Field(default=112, ge=16, le=1024)
    """The input resolution of `encoder`, in pixels. null means the encoder's native resolution."""
    text_encoder: Annotated[str | None, Weights()] = "google/siglip-base-patch16-224"
    """The SigLIP or CLIP model for image-text similarity (CLIP score). null turns this metric off."""
    text_encoder_size: int | None = Field(default=None, ge=16, le=1024)
    """The input resolution of `text_encoder`, in pixels. null means the model's native resolution."""
    threads: int = Field(default=2, ge=1)
    """The number of CPU threads. It affects the last digits of the embeddings."""


class MetricsSettings(Section):
    """The settings of the job `evaluation/<stage>/metrics`.

    Its inputs are `training/<stage>`, `tokenizer/decoder`, all drops of `t2i/captioned`, and the packs of the
    stages in `trained_on`. If the recipe has its own prompts, `evaluation/<stage>/fixed_prompts` is also an
    input.
    """

    metrics: Metrics
    sampling: Sampling
    level: Level
    model: Model
    trained_on: list[str]
    """The stages whose captioned images the model was trained on, with the latest first."""
    held_out: float
    """The fraction of documents that every training stage of the model holds out."""
    inception: Annotated[str | None, Weights("path")] = None
    """The Inception weights for computing FID in addition to the encoder's Fréchet distance."""

    @property
    def judges(self) -> dict[str, tuple[str, int | None]]:
        """The model name and input resolution of each encoder for the metrics, keyed by its recipe key."""
        named = {
            ENCODER: (self.metrics.encoder, self.metrics.encoder_size),
            TEXT_ENCODER: (self.metrics.text_encoder, self.metrics.text_encoder_size),
            FID: (self.inception, None),
        }
        return {setting: (name, size) for setting, (name, size) in named.items() if name}


ENCODER, TEXT_ENCODER, FID = "metrics.encoder", "metrics.text_encoder", "tokenizer_evaluation.inception"
