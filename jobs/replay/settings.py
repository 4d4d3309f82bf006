"""The recipe's section `replay`, and the settings of its job."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from nextscale.infra.section import Section, Weights
from nextscale.jobs.pack.settings import Portion
from nextscale.jobs.reinforce.settings import OwnPrompts
from nextscale.jobs.train.settings import Stage

NAME = "replay"
"""Of its portion in every stage's mixture."""

SOURCE = "@replay"
"""How the names of its records begin."""


class Replay(Section):
    """Images that `model.pretrained` generates before training. Every stage also trains on them."""

    share: float = Field(default=0.5, ge=0, lt=1)
    """Their share of each stage's tokens; with 0, nothing is generated."""
    prompts: Literal["scenes"] | Annotated[list[str], Field(min_length=1)] | OwnPrompts | None = None
    """What the model must not forget: a list, `{path: prompts.txt}`, or `scenes` for random prompts about
    shapes. Null: `scenes` for a model of shapes, else the prompts that its export lists; without any,
    nothing is generated."""
    images: int = Field(default=512, ge=1)
    """Number of images to generate, cycling through the prompts."""

    @property
    def is_on(self) -> bool:
        """Whether anything is generated."""
        return bool(self.share and self.prompts)

    def mixed_into(self, stage: Stage) -> Stage:
        """The stage with a portion for these images. None of its own documents is left out for their sake."""
        if not self.is_on:
            return stage
        weight = sum(stage.mixture.values()) * self.share / (1 - self.share)
        changed = {
            "mixture": stage.mixture | {NAME: weight},
            "select": stage.select | {NAME: Portion(family="t2i", sources=[SOURCE])},
            "packing": stage.packing.model_copy(update={"repeat_scarce": True}),
        }
        return stage.model_copy(update=changed)


class ReplaySettings(Section):
    """t2i/replay, without inputs."""

    model: Annotated[str, Weights()]
    prompts: Literal["scenes"] | list[str] | OwnPrompts
    images: int
