"""Define the recipe's `replay` section, and the settings of the job that generates the replay images."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from nextscale.infra.config.section import Section, Weights
from nextscale.jobs.pack.settings import Portion
from nextscale.jobs.reinforce.settings import OwnPrompts
from nextscale.jobs.train.settings import Stage

NAME = "replay"
"""The name of the replay images' portion in every stage's data mixture."""

SOURCE = "@replay"
"""The prefix of the source names of replay records."""


class Replay(Section):
    """Replay against forgetting: `model.pretrained` generates images that every stage then also trains on."""

    share: float = Field(default=0.5, ge=0, lt=1)
    """The fraction of each stage's tokens that comes from replay images. With 0, nothing is generated."""
    prompts: Literal["scenes"] | Annotated[list[str], Field(min_length=1)] | OwnPrompts | None = None
    """The prompts that the model must not forget: a list, `{path: prompts.txt}`, or `scenes`.

    `scenes` means random prompts about shapes. Null: `scenes` for a model trained on shapes, and otherwise
    the prompts that the model's export lists. If there are none, nothing is generated.
    """
    images: int = Field(default=512, ge=1)
    """The number of images to generate, cycling through the prompts."""

    @property
    def is_on(self) -> bool:
        """Whether replay images are generated, which needs a positive `share` and some prompts."""
        return bool(self.share and self.prompts)

    def mixed_into(self, stage: Stage) -> Stage:
        """Return the stage with the replay images added to its data mixture, or unchanged if replay is off.

        Scarce data is repeated, so that none of the stage's own documents has to be left out.
        """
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
    """The settings of the job `t2i/replay`, which generates the replay images and has no inputs."""

    model: Annotated[str, Weights()]
    prompts: Literal["scenes"] | list[str] | OwnPrompts
    images: int
