"""A model as a folder to share: everything that generates pictures and text, and how to sample from it.

    transformer/  joint/  decoder/  semantic/    config.json and model.safetensors, in fp16
    diffusion/                                   the same, if there is one; without its frozen backbone
    generate.json                                levels, text tokenizer, sampling
    README.md                                    the model card

`joint` and `decoder` are the image tokenizer after the two trainings with these names. `semantic` is missing
if the recipe names a published encoder.
"""

from __future__ import annotations

import shutil
import string
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Annotated, Self

from pydantic import Field, ValidationError, model_validator
from safetensors.torch import load_file, save
from torch import Tensor
from transformers import AutoTokenizer

from nextscale.infra.errors import UserError
from nextscale.infra.formats import require_json_format
from nextscale.infra.section import Section, Weights, is_none
from nextscale.infra.text import decode_text
from nextscale.jobs.diffusion.settings import Refinement
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.extract.settings import FrameLevel
from nextscale.jobs.models._errors import blaming
from nextscale.jobs.models._own import own_folder
from nextscale.jobs.models.load import model_folder
from nextscale.jobs.places import BUILTIN, find_weights, is_own_path
from nextscale.jobs.words import fold, words
from nextscale.model._hub import is_hub_name, local_folder

SETTINGS = "generate.json"

_FORMAT = 1
"""Not written while it is 1: release 0.1.1 refuses keys that it does not know."""

_NAME_AN_EXPORT = "Use a folder that `nextscale export` wrote, its name on Hugging Face, or `builtin`"

OWN_TEXT = "text"
"""The folder with the text tokenizer, if it was a local one."""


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

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.level not in self.levels:
            raise ValueError(f"level {self.level!r} is not one of {', '.join(self.levels)}")
        return self


def find_exported(name: str) -> str:
    """The folder of an exported model.

    Args:
        name: the folder; `builtin` for the model that comes with this package; or a name on Hugging Face,
            from where it is downloaded.

    Raises:
        UserError: there is no such model.
    """
    folder = find_weights(f"{name}/{SETTINGS}").absolute().parent
    if not folder.exists():
        if "/" not in name or not is_hub_name(name):
            raise UserError("there is no such folder", name, _NAME_AN_EXPORT)
        with blaming(name, _NAME_AN_EXPORT):
            folder = own_folder(name, weights=True) or local_folder(name, weights=False)
    if not (folder / SETTINGS).is_file():
        fix = "Export or copy the model again"
        raise UserError(f"this folder has no {SETTINGS}: it is no exported model, or only a part", name, fix)
    return str(folder)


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


def exported_with(weights: str | None) -> Exported | None:
    """The settings of the exported model that a name means, whole or by its `transformer`; None if none.

    Raises:
        UserError: it is on Hugging Face, and cannot be had.
    """
    if not weights or not (find_weights(weights).exists() or is_hub_name(weights)):
        return None
    with blaming(weights, _NAME_AN_EXPORT):
        name = _export_name(weights)
        return read_exported(str(own_folder(name))) if name else None


def _export_name(name: str) -> str | None:
    """The name of the export that a name means, whole or by its `transformer`; None for any other model.

    Raises:
        UnavailableError: there is no such folder or repository.
    """
    path, at, revision = name.partition("@") if is_hub_name(name) else (name, "", "")
    parent, _, part = path.rstrip("/").rpartition("/")
    if name.startswith(BUILTIN):
        return parent if part == "transformer" else None
    if part == "transformer" and (not is_hub_name(name) or "/" in parent):
        # Not `builtin`, which would be ours.
        name = (
            f"{parent}{at}{revision}" if is_hub_name(name) else str(Path(name).expanduser().absolute().parent)
        )
    return name if own_folder(name) else None


def words_in(texts: Iterable[str]) -> list[str]:
    """The different words of texts, sorted."""
    return sorted({word for text in texts for word in _words(text)})


def unknown_words(prompt: str, known: Collection[str] | None) -> list[str]:
    """The words of a prompt that a model has never read, in order; none if it is not known what it read."""
    return [] if known is None else [word for word in _words(prompt) if word not in known]


def _words(text: str) -> dict[str, None]:
    stripped = (word.strip(string.punctuation) for word in words(fold(text)))
    return dict.fromkeys(word for word in stripped if word)


def write_exported(folder: Path, settings: Exported, card: str, parts: Mapping[str, str]) -> None:
    """Write an exported model into a new folder.

    Args:
        parts: finished outputs of trainings, by the name of the part: `{"transformer": ...}`.

    Raises:
        UserError: an output holds no model.
    """
    for part, output in parts.items():
        with model_folder(output) as source:
            (folder / part).mkdir(parents=True)
            for path in source.iterdir():
                if path.suffix == ".safetensors":
                    (folder / part / path.name).write_bytes(save(_halved(load_file(path)), {"format": "pt"}))
                else:
                    shutil.copyfile(path, folder / part / path.name)
    if is_own_path(settings.text_tokenizer):
        text = AutoTokenizer.from_pretrained(settings.text_tokenizer, trust_remote_code=False)
        text.save_pretrained(folder / OWN_TEXT)
        settings = settings.model_copy(update={"text_tokenizer": OWN_TEXT})
    (folder / SETTINGS).write_text(settings.model_dump_json(indent=2) + "\n", encoding="utf-8")
    (folder / "README.md").write_text(card, encoding="utf-8")


def _halved(weights: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Weights in fp16, except for tensors with values that are too large for it."""
    halves = {name: weight.half() for name, weight in weights.items() if weight.is_floating_point()}
    return {**weights, **{name: half for name, half in halves.items() if half.isfinite().all()}}
