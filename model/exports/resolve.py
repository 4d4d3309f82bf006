"""Resolve a model's name to its files.

A name refers to a shipped model, a folder or a Hugging Face repository. This module imports torch and
downloads weights only when weights are requested.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from functools import cached_property
from os.path import expanduser, isdir
from pathlib import Path
from typing import Self

from nextscale.infra.errors import UserError
from nextscale.model.diffusion.settings import Refiner
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.exported import LORA_CONFIG, SETTINGS, Exported, read_exported
from nextscale.model.exports.shipped_models import (
    export_part,
    find_shipped,
    resolve_earlier_path,
    shipped_models,
)
from nextscale.model.hub import UnavailableError, is_hub_name, local_folder
from nextscale.model.inference.settings import Trained

_PARTS = ("transformer", "joint", "decoder", "semantic", "diffusion")


_ON_THE_HUB = re.compile(rf"([^/@]+/[^@]+)/({'|'.join(_PARTS)})(@.*)?")


_NAME_AN_EXPORT = "Use a folder that `nextscale export` wrote, its name on Hugging Face, or " + ", ".join(
    f"`{name}`" for name in shipped_models()
)


@dataclass(frozen=True)
class Found:
    """The location of any model: a language model, a bare transformer or tokenizer, or an `Export`."""

    name: str
    folder: str
    """The location of the model's files: a local folder, unless a subclass says otherwise."""

    @property
    def transformer(self) -> str:
        """The folder of the model's transformer, if the model has one."""
        return self.folder

    def with_weights(self) -> Self:
        """Download the model's weights if necessary, and return a copy that points to their folder.

        Raises:
            UnavailableError: the weights cannot be downloaded, or are incomplete.
        """
        return replace(self, folder=str(local_folder(find_shipped(self.name) or self.name)))


@dataclass(frozen=True)
class Export(Found):
    """A shipped or exported nextscale model."""

    part: str = ""
    """The part that the resolved name pointed to, such as `transformer`, or "" if it named the whole export.

    `name` and `folder` always refer to the whole export.
    """

    @property
    def transformer(self) -> str:
        """The export's `transformer` subfolder."""
        return f"{self.folder}/transformer"

    @property
    def parts(self) -> dict[str, str]:
        """The folder of each part that the export has, keyed by the part's name."""
        folders = {part: export_part(self.folder, part) for part in _PARTS}
        return {part: str(folder) for part, folder in folders.items() if folder.is_dir()}

    @cached_property
    def settings(self) -> Exported:
        """The settings in the export's `generate.json`.

        Raises:
            UserError: the file is damaged, or was written by a newer release.
        """
        return read_exported(self.folder)

    @property
    def trained(self) -> Trained:
        """The export's paths and settings that generation needs."""
        own = self.settings
        return Trained(
            name=self.name,
            transformer=self.transformer,
            tokenizer=str(export_part(self.folder, "decoder")),
            level=own.level,
            levels=own.levels,
            text_tokenizer=own.text_tokenizer,
            sampling=own.sampling,
            words=own.words,
            families=own.families,
            refiner=Refiner(f"{self.folder}/diffusion", own.refinement) if own.refinement else None,
        )

    def with_weights(self) -> Self:
        """Download the export's weights if necessary, and return a copy that points to their folder.

        A LoRA export is merged with its base.

        Raises:
            UnavailableError: the weights cannot be downloaded.
            UserError: the base of a LoRA is missing or has different weights.
        """
        is_on_hub = is_hub_name(self.name) and not find_shipped(self.name)
        folder = local_folder(self.name) if is_on_hub else Path(self.folder)
        if (folder / LORA_CONFIG).is_file():
            from nextscale.model.exports.lora_export import whole_export  # loads torch

            folder = whole_export(folder)
        return replace(self, folder=str(folder))


def locate_model(name: str) -> Found:
    """Locate the model called `name`. For a Hugging Face model, download its small files but no weights.

    Raises:
        UnavailableError: there is no such folder or repository.
    """
    whole, part = _split(name)
    folder = _folder_of(whole)
    if (folder / SETTINGS).is_file():
        return Export(whole, str(folder), part)
    return Found(name, str(_folder_of(name) if part else folder))


def open_export(name: str) -> Export | None:
    """Return the shipped or exported nextscale model called `name`, or None if it is another kind of model.

    Raises:
        UnavailableError: the model does not exist, or `name` refers to only a part of an export.
    """
    if not isinstance(found := locate_model(name), Export):
        return None
    if found.part:
        raise UnavailableError(f"{name} is only a part of a model", f"Use `{found.name}`")
    return found


def require_export(name: str) -> Export:
    """Return the shipped or exported model called `name`, with its weights downloaded.

    Raises:
        UserError: there is no such model.
    """
    if not _may_exist(name):
        raise UserError("there is no such folder", name, _NAME_AN_EXPORT)
    with blame_setting("the exported model", _NAME_AN_EXPORT):
        if isinstance(found := locate_model(name), Export) and not found.part:
            return found.with_weights()
    what = f"this folder has no {SETTINGS}: it is not an exported model, or only part of one"
    raise UserError(what, name, "Export or copy the model again")


def find_exported(name: str) -> str:
    """Return the local folder of the shipped or exported model called `name`, with its weights downloaded."""
    return require_export(name).folder


def exported_with(weights: str | None) -> Exported | None:
    """Return the settings of the export that `weights` names or is a part of, or None if it is no export.

    Raises:
        UserError: the weights are on Hugging Face, and cannot be downloaded.
    """
    if not weights or not _may_exist(weights):
        return None
    with blame_setting("the model to start from", _NAME_AN_EXPORT):
        return found.settings if isinstance(found := locate_model(weights), Export) else None


def text_tokenizer_of(name: str) -> str:
    """Return the name of an export's text tokenizer if `name` is an export, and otherwise `name` itself.

    Raises:
        UnavailableError: the model does not exist, or `name` refers to only a part of an export.
        UserError: the export is damaged.
    """
    return export.settings.text_tokenizer if (export := open_export(name)) else name


def _split(name: str) -> tuple[str, str]:
    """Split a name such as `model/transformer` into the export's name and the part, which is "" if absent."""
    if find_shipped(name):
        whole, _, part = resolve_earlier_path(name).rstrip("/").partition("/")
        return whole, part
    if is_hub_name(name):
        found = _ON_THE_HUB.fullmatch(name)
        return (found[1] + (found[3] or ""), found[2]) if found else (name, "")
    path = Path(name).expanduser().absolute()
    is_part = path.name in _PARTS and path.is_dir() and not (path / SETTINGS).is_file()
    return (str(path.parent), path.name) if is_part else (name, "")


def _folder_of(name: str) -> Path:
    return find_shipped(name) or local_folder(name, weights=False).absolute()


def _may_exist(name: str) -> bool:
    """Return whether a name could refer to a model: a shipped model, a folder or an `owner/name` repository.

    A single word that is not a folder is treated as a mistake, not as a repository.
    """
    return bool(find_shipped(name)) or isdir(expanduser(name)) or ("/" in name and is_hub_name(name))
