"""The semantic encoder's section of the recipe, and the settings of its training job."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from nextscale.infra.section import Section, Weights, is_none
from nextscale.jobs.curate.redaction.settings import Redacting


class SemanticEncoder(Section):
    """The encoder behind semantic codes and zero-shot topics.

    Without `pretrained`, a SigLIP2 in the preset's size is trained on captioned images (sigmoid loss).
    """

    pretrained: Annotated[str | None, Weights()] = None
    """Folder or hub name of SigLIP, SigLIP 2, CLIP or DINOv2. If set, no encoder is trained, and the
    tokenizer's semantic branch has the type and size of this one."""
    start_from: Annotated[str | None, Weights()] = Field(default=None, exclude_if=is_none)
    """A folder with an encoder of the same preset to continue from, instead of new weights;
    `builtin/semantic` comes with this package."""
    steps: int = Field(default=400, ge=1)
    """Optimizer steps."""
    batch_size: int = Field(default=64, ge=2)
    """Image-caption pairs per step; each is a negative for all others."""
    learning_rate: float = Field(default=1e-3, gt=0)
    """Peak learning rate."""
    warmup_steps: int = Field(default=50, ge=0)
    """Steps of linear learning rate warm-up."""
    checkpoint_every: int = Field(default=200, ge=1)
    """Steps between checkpoints."""
    threads: int = Field(default=1, ge=1)
    """CPU threads of the single training process. Rounding depends on it."""
    pictures: int = Field(default=20_000, ge=2)
    """Maximum number of training images: those with the smallest ids, which are hashes."""
    side: int = Field(default=64, ge=8)
    """Pixels per side in training, a multiple of the preset's patch size; images are cropped to squares."""


class SemanticSettings(Redacting):
    """tokenizer/semantic, inputs t2i/filtered and t2i/scored (all drops): a small SigLIP2 in the preset's
    size."""

    semantic: SemanticEncoder
    preset: str
    text_tokenizer: Annotated[str, Weights("text")]
