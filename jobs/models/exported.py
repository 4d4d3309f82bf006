"""A model as a folder to share: everything that generates pictures and text, and how to sample from it.

    transformer/  joint/  decoder/  semantic/    config.json and model.safetensors, in fp16
    diffusion/                                   the same, if there is one; without its frozen backbone
    text/                                        the text tokenizer, unless it is the builtin one
    generate.json                                levels, text tokenizer, sampling
    README.md                                    the model card
    data_cards/                                  those of its trainings, as Markdown and JSON

`joint` and `decoder` are the image tokenizer after the two trainings with these names. `semantic` is missing
if the recipe names a published encoder. A tokenizer with the pixel branch alone and no separate decoder
has only `joint`. For an export that is a LoRA alone, see `lora_export`.
"""

from __future__ import annotations

import string
from collections.abc import Collection, Iterable
from operator import not_
from pathlib import Path
from typing import Annotated, Self

from pydantic import Field, ValidationError, model_validator

from nextscale.infra.errors import UserError
from nextscale.infra.formats import require_json_format
from nextscale.infra.section import Section, Weights, is_none
from nextscale.infra.text import decode_text
from nextscale.jobs.diffusion.settings import Refinement
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.extract.settings import FrameLevel
from nextscale.jobs.fingerprints.shipped_models import SETTINGS as SETTINGS
from nextscale.jobs.media.words import fold, words

LORA_CONFIG = "adapter_config.json"
"""The file by which an export is a LoRA alone."""
LORA_WEIGHTS = "adapter_model.safetensors"

_FORMAT = 1
"""Not written while it is 1: release 0.1.1 refuses keys that it does not know."""

OWN_TEXT = "text"
"""The folder with the text tokenizer. Release 0.1.1 wrote it only for a local one."""


class Training(Section):
    """A finished training, as the model card tells of it."""

    stage: str
    steps: int
    pictures: int
    """How many it drew, counted each time."""
    tokens: int
    hours: float | None
    loss: float | None
    """Of held-out documents, at the end."""
    commit: str | None = None
    """Of the code that trained it."""


class Exported(Section):
    """How to generate with an exported model, and what it was trained on."""

    level: str
    """Of the pictures that it draws by default."""
    levels: dict[str, FrameLevel]
    text_tokenizer: Annotated[str, Weights("text")]
    sampling: Sampling
    words: list[str] | None = None
    """Those that it was trained on, if all its data was generated."""
    trainings: list[Training] = Field(default=[])
    """In order, with those of the model that the first one started from."""
    refinement: Refinement | None = Field(default=None, exclude_if=is_none)
    """Of its diffusion decoder, if it has one."""
    credits: list[str] = Field(default=[], exclude_if=not_)
    """For its data, with those of the model that it started from."""
    families: list[str] | None = Field(default=None, exclude_if=is_none)
    """The families (task types) that it was trained on; null: unknown."""
    prompts: list[str] | None = Field(default=None, exclude_if=is_none)
    """Some that it knows, from its recipe's `card`. Fine-tuning replays them."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.level not in self.levels:
            raise ValueError(f"level {self.level!r} is not one of {', '.join(self.levels)}")
        return self


def read_exported(folder: str) -> Exported:
    """The settings of an exported model, with its own text tokenizer as a path.

    Raises:
        UserError: they are damaged, or from a newer release.
    """
    try:
        data = decode_text((Path(folder) / SETTINGS).read_bytes()).encode()
        found = Exported.model_validate_json(require_json_format(data, _FORMAT, "the model", folder))
    except (OSError, ValueError) as error:
        invalid = error.errors()[0] if isinstance(error, ValidationError) else None
        why = f"{'.'.join(map(str, invalid['loc']))}: {invalid['msg']}" if invalid else error
        what = f"cannot be read ({why})"
        raise UserError(what, f"{folder}/{SETTINGS}", "Export or download the model again") from error
    if found.text_tokenizer != OWN_TEXT:
        return found
    return found.model_copy(update={"text_tokenizer": f"{folder}/{OWN_TEXT}"})


def words_in(texts: Iterable[str]) -> list[str]:
    """The different words of texts, sorted."""
    return sorted({word for text in texts for word in _words(text)})


def unknown_words(prompt: str, known: Collection[str] | None) -> list[str]:
    """The words of a prompt that a model has never read, in order; none if it is not known what it read."""
    return [] if known is None else [word for word in _words(prompt) if word not in known]


def _words(text: str) -> dict[str, None]:
    stripped = (word.strip(string.punctuation) for word in words(fold(text)))
    return dict.fromkeys(word for word in stripped if word)
