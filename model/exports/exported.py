"""Define the layout of an export: a folder to share, with all that is needed to generate images and text.

    transformer/  joint/  decoder/  semantic/    config.json and model.safetensors, in fp16
    diffusion/                                   the optional diffusion decoder, without its frozen backbone
    text/                                        the text tokenizer, unless it is the builtin one
    generate.json                                the levels, text tokenizer and sampling settings
    config.json                                  the model type, for transformers and the hub
    README.md                                    the model card
    data_cards/                                  the data cards of the trainings, as Markdown and JSON

`joint` and `decoder` are the image tokenizer after the training stages with these names. `semantic` is
missing if the recipe uses a published semantic encoder. A tokenizer that has only the pixel branch and no
separate decoder is stored only as `joint`. For an export that holds only a LoRA, see `lora_export`.
"""

from __future__ import annotations

import json
import string
from collections.abc import Collection, Iterable
from operator import not_
from pathlib import Path
from typing import Annotated, Self

from pydantic import AfterValidator, Field, ValidationError, model_validator

from nextscale.infra.config.section import Section, Weights, is_none
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.system.url_secrets import remove_url_secrets
from nextscale.infra.words import fold, words
from nextscale.model.diffusion.settings import Refinement
from nextscale.model.exports.shipped_models import SETTINGS as SETTINGS
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import FrameLevel

LORA_CONFIG = "adapter_config.json"
"""The name of the LoRA configuration file, whose presence marks an export as holding only a LoRA."""
LORA_WEIGHTS = "adapter_model.safetensors"

_FORMAT = 1
"""The format version of `generate.json`. The file omits it while it is 1."""

OWN_TEXT = "text"
"""The subfolder of an export that holds the text tokenizer.

An export lacks this folder if its `generate.json` names the built-in tokenizer or one on the Hub.
"""


class Training(Section):
    """The summary of a finished training stage, as shown in the model card."""

    stage: str
    steps: int
    pictures: int
    """The number of images that the stage trained on, counting each repetition."""
    tokens: int
    hours: float | None
    loss: float | None
    """The loss on held-out documents at the end of the training."""
    commit: str | None = None
    """The git commit of the code that ran the training."""


class Exported(Section):
    """The contents of an export's `generate.json`: its generation settings and its training history."""

    level: str
    """The name of the resolution level at which the model generates images by default."""
    levels: dict[str, FrameLevel]
    text_tokenizer: Annotated[str, Weights("text")]
    sampling: Sampling
    words: list[str] | None = None
    """The words in the model's training texts, or None if the export does not list them."""
    trainings: list[Training] = Field(default=[])
    """The model's trainings in order, beginning with those of the model that it was fine-tuned from."""
    refinement: Refinement | None = Field(default=None, exclude_if=is_none)
    """The sampling settings of the model's diffusion decoder, or None if it has no diffusion decoder."""
    credits: list[Annotated[str, AfterValidator(remove_url_secrets)]] = Field(default=[], exclude_if=not_)
    """The credits for the training data, including those of the model that this one was fine-tuned from."""
    families: list[str] | None = Field(default=None, exclude_if=is_none)
    """The families (task types) that the model was trained on, or None if they are unknown."""
    prompts: list[str] | None = Field(default=None, exclude_if=is_none)
    """Example prompts that the model knows, from its recipe's `card` section. Fine-tuning replays them."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.level not in self.levels:
            raise ValueError(f"level {self.level!r} is not one of {', '.join(self.levels)}")
        return self


def read_exported(folder: str) -> Exported:
    """Read an export's `generate.json`. A text tokenizer stored in the export is resolved to its path.

    Raises:
        UserError: the file is damaged, or was written by a newer release.
    """
    try:
        # `json` also reads the encodings in which editors on Windows save a file.
        data = json.dumps(json.loads((Path(folder) / SETTINGS).read_bytes())).encode()
        data = require_json_format(data, _FORMAT, "the model", folder)
        found = Exported.model_validate_json(data)
    except (OSError, ValueError, RecursionError) as error:
        invalid = error.errors()[0] if isinstance(error, ValidationError) else None
        why = f"{'.'.join(map(str, invalid['loc']))}: {invalid['msg']}" if invalid else error
        what = f"cannot be read ({why})"
        raise UserError(what, f"{folder}/{SETTINGS}", "Export or download the model again") from error
    if found.text_tokenizer != OWN_TEXT:
        return found
    return found.model_copy(update={"text_tokenizer": f"{folder}/{OWN_TEXT}"})


def words_in(texts: Iterable[str]) -> list[str]:
    """Return the distinct words of the texts, normalised and sorted."""
    return sorted({word for text in texts for word in _words(text)})


def unknown_words(prompt: str, known: Collection[str] | None) -> list[str]:
    """Return the words of a prompt that are not in `known`, in order. Return [] if `known` is None."""
    return [] if known is None else [word for word in _words(prompt) if word not in known]


def _words(text: str) -> dict[str, None]:
    stripped = (word.strip(string.punctuation) for word in words(fold(text)))
    return dict.fromkeys(word for word in stripped if word)
