"""The recipe's section `card`."""

from __future__ import annotations

from pydantic import Field

from nextscale.infra.section import Section, is_none


class Card(Section):
    """What an export's model card says beyond what was measured. Changing it trains nothing again."""

    license: str | None = None
    """The model's licence, as Hugging Face names it, such as `apache-2.0`."""
    credits: list[str] = Field(default=[])
    """Who made the data, and under which licence; in Markdown. Data cards and fine-tuned models keep them."""
    limits: list[str] = Field(default=[])
    """Known limitations of the model, in addition to the measured ones."""
    list_words: bool = False
    """Whether an export lists all words of the training texts, so that generating warns of unknown ones.
    Texts may be private, so without this only the words of the built-in scenes are listed."""
    prompts: list[str] | None = Field(default=None, min_length=1, exclude_if=is_none)
    """Prompts that the model knows. An export lists them, and fine-tuning that export replays them."""
