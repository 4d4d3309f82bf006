"""Which model is this name? The answer for recipes and jobs, which know no home.

A name is that of a shipped model, a folder, a finished output, or a repository on Hugging Face. Commands,
pages and the server also know the models of a home: `pipelines/workspace/resolve.py` adds those.
Nothing here loads torch, or downloads weights unless it is asked to.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from functools import cached_property
from os.path import expanduser, isdir
from pathlib import Path
from typing import Protocol, Self

from nextscale.infra.errors import UserError
from nextscale.infra.manifest import find_manifest
from nextscale.jobs.diffusion.settings import Refiner
from nextscale.jobs.fingerprints.shipped_models import export_part, find_shipped, shipped_models
from nextscale.jobs.models.errors import blaming
from nextscale.jobs.models.exported import LORA_CONFIG, SETTINGS, Exported, read_exported
from nextscale.jobs.serve.settings import Trained
from nextscale.model.hub import UnavailableError, is_hub_name, local_folder

_PARTS = ("transformer", "joint", "decoder", "semantic", "diffusion")
_ON_THE_HUB = re.compile(rf"([^/@]+/[^@]+)/({'|'.join(_PARTS)})(@.*)?")
_NAME_AN_EXPORT = "Use a folder that `nextscale export` wrote, its name on Hugging Face, or " + ", ".join(
    f"`{name}`" for name in shipped_models()
)


class Description(Protocol):
    """A whole model of ours: an `Export`, or the `StoredModel` of a home."""

    @property
    def name(self) -> str:
        """What commands call it."""

    @property
    def parts(self) -> dict[str, str]:
        """The folders of its `transformer`, `joint` and `decoder`, and any `semantic` and `diffusion`."""

    @property
    def settings(self) -> Exported:
        """Its levels, text tokenizer and sampling, and its trainings and credits after those of its base."""

    @property
    def trained(self) -> Trained:
        """What generating needs of all that, as values that can be sent to another process."""


@dataclass(frozen=True)
class Found:
    """The files of any model: a language model, a transformer or a tokenizer alone, or an `Export`."""

    name: str
    folder: str
    """A local folder, or a finished output."""

    @property
    def transformer(self) -> str:
        """Where its transformer is, if it has one."""
        return self.folder

    def with_weights(self) -> Self:
        """The same, once its weights are here.

        Raises:
            UnavailableError: they cannot be had, or are incomplete.
        """
        if find_manifest(self.name):
            return self
        return replace(self, folder=str(local_folder(find_shipped(self.name) or self.name)))


@dataclass(frozen=True)
class Export(Found):
    """A shipped or exported model, which is a `Description`."""

    part: str = ""
    """The one that was named, such as `transformer`, if any. `name` and `folder` are those of the whole."""

    @property
    def transformer(self) -> str:
        """The folder of that part."""
        return f"{self.folder}/transformer"

    @property
    def parts(self) -> dict[str, str]:
        """The folder of each part that it has."""
        folders = {part: export_part(self.folder, part) for part in _PARTS}
        return {part: str(folder) for part, folder in folders.items() if folder.is_dir()}

    @cached_property
    def settings(self) -> Exported:
        """Those in its `generate.json`.

        Raises:
            UserError: they are damaged, or from a newer release.
        """
        return read_exported(self.folder)

    @property
    def trained(self) -> Trained:
        """What generating needs."""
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
        """The same, downloaded; a LoRA alone is merged with its base.

        Raises:
            UnavailableError: the weights cannot be downloaded.
            UserError: the base of a LoRA is missing or has other weights.
        """
        is_on_hub = is_hub_name(self.name) and not find_shipped(self.name)
        folder = local_folder(self.name) if is_on_hub else Path(self.folder)
        if (folder / LORA_CONFIG).is_file():
            from nextscale.jobs.models.lora_export import whole_export  # loads torch

            folder = whole_export(folder)
        return replace(self, folder=str(folder))


def resolve(name: str) -> Found:
    """The model with a name. Of one on Hugging Face, only the small files are downloaded.

    Raises:
        UnavailableError: there is no such folder or repository.
    """
    if find_manifest(name):
        return Found(name, name)
    whole, part = _split(name)
    folder = _folder_of(whole)
    if (folder / SETTINGS).is_file():
        return Export(whole, str(folder), part)
    return Found(name, str(_folder_of(name) if part else folder))


def find_export(name: str) -> Export | None:
    """The model with a name if it is one of ours, and None if it is of another kind.

    Raises:
        UnavailableError: there is none, or the name is that of a part.
    """
    if not isinstance(found := resolve(name), Export):
        return None
    if found.part:
        raise UnavailableError(f"{name} is only a part of a model", f"Use `{found.name}`")
    return found


def require_export(name: str) -> Export:
    """The shipped or exported model with a name, with its weights.

    Raises:
        UserError: there is no such model.
    """
    if not _may_exist(name):
        raise UserError("there is no such folder", name, _NAME_AN_EXPORT)
    with blaming("the exported model", _NAME_AN_EXPORT):
        if isinstance(found := resolve(name), Export) and not found.part:
            return found.with_weights()
    what = f"this folder has no {SETTINGS}: it is not an exported model, or only part of one"
    raise UserError(what, name, "Export or copy the model again")


def find_exported(name: str) -> str:
    """The folder of `require_export(name)`."""
    return require_export(name).folder


def exported_with(weights: str | None) -> Exported | None:
    """The settings of the exported model that some weights are, or are a part of; None if they are not.

    Raises:
        UserError: they are on Hugging Face, and cannot be had.
    """
    if not weights or not _may_exist(weights):
        return None
    with blaming("the model to start from", _NAME_AN_EXPORT):
        return found.settings if isinstance(found := resolve(weights), Export) else None


def text_tokenizer_of(name: str) -> str:
    """The text tokenizer that a name stands for: that of an exported model, or else the name itself.

    Raises:
        UnavailableError: as `find_export`.
        UserError: the exported model is damaged.
    """
    return export.settings.text_tokenizer if (export := find_export(name)) else name


def _split(name: str) -> tuple[str, str]:
    """The name of the whole, and the part, if a name has the form of a part of an export."""
    if find_shipped(name):
        whole, _, part = name.rstrip("/").partition("/")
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
    """Whether a name is worth resolving: a word that is no folder is a mistake, not a repository."""
    return bool(find_shipped(name)) or isdir(expanduser(name)) or ("/" in name and is_hub_name(name))
