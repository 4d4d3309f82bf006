"""Define the semantic encoder's section of the recipe, and the settings of its training job."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from nextscale.infra.config.section import Section, Weights
from nextscale.jobs.curate.redaction.settings import Redacting


class SemanticEncoder(Section):
    """The image encoder that provides the tokenizer's semantic features and zero-shot topic classification.

    Without `pretrained`, a SigLIP2 of the preset's size is trained on captioned images, with the sigmoid
    loss.
    """

    pretrained: Annotated[str | None, Weights()] = None
    """The folder or Hugging Face name of a SigLIP, SigLIP 2, CLIP or DINOv2 model.

    If it is set, no encoder is trained, and the tokenizer's semantic branch has this model's type and size.
    """
    start_from: Annotated[str | None, Weights()] = None
    """A folder with an encoder of the same preset to continue training from, instead of random weights.

    `builtin/semantic` comes with this package.
    """
    steps: int = Field(default=400, ge=1)
    """The number of optimizer steps."""
    batch_size: int = Field(default=64, ge=2)
    """The number of image-caption pairs per step. Each pair is a negative example for all the others."""
    learning_rate: float = Field(default=1e-3, gt=0)
    """The peak learning rate."""
    warmup_steps: int = Field(default=50, ge=0)
    """The number of steps of linear learning rate warm-up."""
    checkpoint_every: int = Field(default=200, ge=1)
    """The number of steps between checkpoints."""
    threads: int = Field(default=1, ge=1)
    """The number of CPU threads of the single training process. It affects rounding."""
    pictures: int = Field(default=20_000, ge=2)
    """The maximum number of images to use. The smallest sample ids are chosen, which is a random sample."""
    side: int = Field(default=64, ge=8)
    """The side, in pixels, of the square crops used in training. It must be a multiple of the patch size."""


class SemanticSettings(Redacting):
    """The settings of the job `tokenizer/semantic`, which trains a small SigLIP2 of the preset's size.

    The job's inputs are `t2i/filtered` and `t2i/scored` (all drops).
    """

    semantic: SemanticEncoder
    preset: str
    text_tokenizer: Annotated[str, Weights("text")]
