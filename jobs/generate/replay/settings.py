"""Define the recipe's `replay` section, and the settings of the jobs that generate its images and texts."""

from __future__ import annotations

from collections.abc import Iterable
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

PROSE, DIALOGUES = f"{SOURCE}/prose", f"{SOURCE}/dialogues"
"""The prefixes of the source names of the two kinds of replay texts."""

TEXT_NAME = "replay_text"
"""The name of the replay texts' portion in a stage's data mixture."""

TEXTS_PER_UNIT = 64
"""The number of replay texts in one work unit, which are generated as one batch."""

_DIALOGUE_FRACTION = 0.25


class ReplayTexts(Section):
    """Texts that `model.pretrained` writes itself, so that the model keeps its language.

    They are used only if `sources.text` is not set, in each stage that trains the language model's weights.
    """

    share: float = Field(default=0.2, ge=0, lt=1)
    """The fraction of each such stage's tokens that comes from these texts. With 0, none is written."""
    count: int = Field(default=1024, ge=8, le=10_000_000)
    """The number of texts. If one of the stages has `dialogue: true`, a quarter of them are dialogues."""
    tokens: int = Field(default=128, ge=8, le=8192)
    """The maximum length of a text, or of a dialogue's answer, in tokens."""
    distillation: float = Field(default=3.0, ge=0)
    """The loss weight with which the texts are learnt from the language model's whole distribution.

    Each worker then holds a frozen copy of that model. With 0, the texts are learnt like any other.
    """

    def mixed_into(self, stage: Stage) -> Stage:
        """Return the stage with the texts added to its mixture, or unchanged if its language model is frozen.

        A stage without the chat format gets no dialogues, because they were written in that format.
        """
        if not stage.trains_language_model:
            return stage
        sources = [PROSE, DIALOGUES] if stage.dialogue else [PROSE]
        return _add_portion(stage, TEXT_NAME, Portion(family="text", sources=sources), self.share)

    def count_dialogues(self, stages: Iterable[Stage]) -> int:
        """Return how many of the texts are dialogues, for a recipe with these stages."""
        is_needed = any(stage.dialogue and stage.trains_language_model for stage in stages)
        return round(self.count * _DIALOGUE_FRACTION) if is_needed else 0


class Replay(Section):
    """Replay against forgetting: `model.pretrained` generates images or texts for the stages to train on."""

    share: float = Field(default=0.5, ge=0, lt=1)
    """The fraction of each stage's tokens that comes from replay images. With 0, nothing is generated."""
    prompts: Literal["scenes"] | Annotated[list[str], Field(min_length=1)] | OwnPrompts | None = None
    """The prompts that the model must not forget: a list, `{path: prompts.txt}`, or `scenes`.

    `scenes` means random prompts about shapes. Null: `scenes` for a model trained on shapes, and otherwise
    the prompts that the model's export lists. If there are none, nothing is generated.
    """
    images: int = Field(default=512, ge=1)
    """The number of images to generate, cycling through the prompts."""
    texts: ReplayTexts | None = None
    """Texts that the model writes itself, if there is no `sources.text`; null: none."""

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
        return _add_portion(stage, NAME, Portion(family="t2i", sources=[SOURCE]), self.share)


def _add_portion(stage: Stage, name: str, portion: Portion, share: float) -> Stage:
    """Return the stage with a further portion that gets the fraction `share` of the tokens."""
    changed = {
        "mixture": stage.mixture | {name: sum(stage.mixture.values()) * share / (1 - share)},
        "select": stage.select | {name: portion},
        "packing": stage.packing.model_copy(update={"repeat_scarce": True}),
    }
    return stage.model_copy(update=changed)


class ReplaySettings(Section):
    """The settings of the job `t2i/replay`, which generates the replay images and has no inputs."""

    model: Annotated[str, Weights()]
    prompts: Literal["scenes"] | list[str] | OwnPrompts
    images: int


class ReplayTextSettings(Section):
    """The settings of the job `text/replay`, which generates the replay texts and has no inputs."""

    model: Annotated[str, Weights()]
    text_tokenizer: Annotated[str, Weights("text")]
    prose: int
    dialogues: int
    tokens: int
