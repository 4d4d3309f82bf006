"""A model as a folder to share: everything that generates pictures and text, and how to sample from it.

    transformer/  joint/  decoder/  semantic/    config.json and model.safetensors, in fp16
    diffusion/                                   the same, if there is one; without its frozen backbone
    text/                                        the text tokenizer, unless it is the builtin one
    generate.json                                levels, text tokenizer, sampling
    README.md                                    the model card
    data_cards/                                  those of its trainings, as Markdown and JSON

`joint` and `decoder` are the image tokenizer after the two trainings with these names. `semantic` is missing
if the recipe names a published encoder. A tokenizer with the pixel branch alone and no separate decoder
has only `joint`. For an export that is a LoRA alone, see `_lora_export`.
"""

from __future__ import annotations

import re
import shutil
import string
from collections.abc import Collection, Iterable, Mapping
from operator import not_
from pathlib import Path
from typing import Annotated, Self

from pydantic import Field, ValidationError, model_validator
from safetensors.torch import load_file, save
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.formats import require_json_format
from nextscale.infra.section import Section, Weights, is_none
from nextscale.infra.text import decode_text
from nextscale.jobs.diffusion.settings import Refinement
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.extract.settings import FrameLevel
from nextscale.jobs.fingerprints._shipped import export_part, find_shipped, shipped_models
from nextscale.jobs.fingerprints.places import content_of
from nextscale.jobs.media.words import fold, words
from nextscale.jobs.models._errors import blaming
from nextscale.jobs.models._own import merged_if_lora, own_folder, text_tokenizer_of
from nextscale.jobs.models.load import model_folder
from nextscale.model._hub import is_hub_name, local_folder
from nextscale.model.text import BUILTIN, save_text_tokenizer
from nextscale.model.tokenizer import TokenizerConfig

SETTINGS = "generate.json"

_FORMAT = 1
"""Not written while it is 1: release 0.1.1 refuses keys that it does not know."""

_NAME_AN_EXPORT = "Use a folder that `nextscale export` wrote, its name on Hugging Face, or " + ", ".join(
    f"`{name}`" for name in shipped_models()
)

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


def find_exported(name: str) -> str:
    """The folder of an exported model; for a LoRA alone, that of its merger with its base.

    Args:
        name: the folder; the name of a shipped model, such as `builtin`; or a name on Hugging Face,
            from where it is downloaded.

    Raises:
        UserError: there is no such model.
    """
    folder = find_shipped(name) or Path(name).expanduser().absolute()
    if not folder.exists():
        if "/" not in name or not is_hub_name(name):
            raise UserError("there is no such folder", name, _NAME_AN_EXPORT)
        with blaming("the exported model", _NAME_AN_EXPORT):
            folder = own_folder(name, weights=True) or local_folder(name, weights=False)
    if not (folder / SETTINGS).is_file():
        fix = "Export or copy the model again"
        raise UserError(
            f"this folder has no {SETTINGS}: it is not an exported model, or only part of one", name, fix
        )
    return str(merged_if_lora(folder))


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
    """The settings of the exported model that some weights are, or are a part of; None if they are not.

    Raises:
        UserError: they are on Hugging Face, and cannot be had.
    """
    if not weights:
        return None
    place = find_shipped(weights) or Path(weights).expanduser().absolute()
    if "/" in weights and not place.exists() and is_hub_name(weights):
        with blaming("the model to start from", _NAME_AN_EXPORT):
            name = _export_name(weights)
            return read_exported(str(own_folder(name))) if name else None
    folders = (place, place.parent) if place.exists() else ()
    return next((read_exported(str(one)) for one in folders if (one / SETTINGS).is_file()), None)


def _export_name(name: str) -> str | None:
    """The name of the export that a name means, whole or by its `transformer`; None for any other model.

    Raises:
        UnavailableError: there is no such folder or repository.
    """
    if "/" in name and find_shipped(name):
        model, _, part = name.rstrip("/").partition("/")
        return model if part == "transformer" else None
    if is_hub_name(name):
        name = re.sub(r"^([^/@]+/[^@]+)/transformer(?=@|$)", r"\1", name)
    elif (path := Path(name).expanduser().absolute()).name == "transformer" and path.is_dir():
        name = str(path.parent)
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
    _drop_copied_decoder(folder)
    with blaming("model.text_tokenizer", "Restore it: the export needs a copy"):
        if (text := text_tokenizer_of(settings.text_tokenizer)) != BUILTIN:
            save_text_tokenizer(text, folder / OWN_TEXT)
            text = OWN_TEXT
    settings = settings.model_copy(update={"text_tokenizer": text})
    (folder / SETTINGS).write_text(settings.model_dump_json(indent=2) + "\n", encoding="utf-8")
    (folder / "README.md").write_text(card, encoding="utf-8")


def _drop_copied_decoder(folder: Path) -> None:
    """Store a tokenizer of the pixel branch alone once. Release 0.1.1 needs both parts of the others."""
    joint, decoder = folder / "joint", export_part(folder, "decoder")
    if joint == decoder or not joint.exists() or TokenizerConfig.load(joint).semantic_width:
        return
    if content_of(str(joint)) == content_of(str(decoder)):
        shutil.rmtree(decoder)


def _halved(weights: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Weights in fp16, except for tensors with values that are too large for it."""
    halves = {name: weight.half() for name, weight in weights.items() if weight.is_floating_point()}
    return {**weights, **{name: half for name, half in halves.items() if half.isfinite().all()}}
