"""Define the recipe's `card` section, which adds information to the model card of an export."""

from __future__ import annotations

from pydantic import Field

from nextscale.infra.config.section import Section


class Card(Section):
    """Information for an export's model card beyond what is measured. Changing it retrains nothing."""

    license: str | None = None
    """The model's licence, as Hugging Face names it, such as `apache-2.0`."""
    credits: list[str] = Field(default=[])
    """Credits for the training data, in Markdown: who made it, and under which licence.

    Data cards and fine-tuned models inherit the credits.
    """
    limits: list[str] = Field(default=[])
    """Known limitations of the model, which the card lists in addition to the measured ones."""
    list_words: bool = False
    """Whether an export lists all words of the training texts, so that generation can warn of unknown ones.

    Texts may be private, so by default only the words of the built-in scenes are listed.
    """
    prompts: list[str] | None = Field(default=None, min_length=1)
    """Example prompts that the model knows. An export lists them, and fine-tuning the export replays them."""
