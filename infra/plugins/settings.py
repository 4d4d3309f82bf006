"""Define the recipe section that names a plug-in. Reading the section does not import the plug-in."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Self, cast

from pydantic import BaseModel, Field, JsonValue, ValidationInfo, field_validator, model_validator

from nextscale.infra.config.safe_yaml import convert_unquoted
from nextscale.infra.config.section import SCALAR_TYPES, Section
from nextscale.infra.plugins.source import Source, find_source, is_file, split_target

_TIMEOUT = 300.0


class Code(Section):
    """The checksum and location of a plug-in's source code, recorded when the recipe was read.

    This record lets a home be opened on a machine that does not have the plug-in's files.
    """

    checksum: str = Field(pattern="^[0-9a-f]{16}$")
    """The checksum of the part of the source code that the target uses."""
    folder: str | None = None
    """The folder that contains the plug-in's file or package. Null for an installed package."""
    archive: str | None = None
    """The URI of a zip file of the source code, for machines that lack the files. It is set only for jobs."""


class Plugin(Section):
    """A function or class of your own that the pipeline calls.

    A function is called as `f(items, **options)`. A class is instantiated once as `C(**options)`, and the
    instance is then called with the items.
    """

    target: str
    """The function or class to load, as `mine.py:name` or `my_package.module:name`.

    A file is looked up next to the recipe, and then in the current folder.
    """
    options: dict[str, JsonValue] = Field(default={})
    """The keyword arguments to pass to the function, or to the constructor of the class."""
    version: str | None = Field(default=None, coerce_numbers_to_str=True)
    """A version label that replaces the checksum of the source code in fingerprints.

    If it is set, editing the code does not recompute outputs until you change the label.
    """
    gpus: float = Field(default=0.0, ge=0)
    """The number of GPUs per worker. It may be a fraction."""
    timeout: float = Field(default=_TIMEOUT, gt=0, le=1_000_000)
    """The timeout in seconds for loading the plug-in, and for each call."""
    code: Code | None = None
    """The checksum and location of the source code. It is filled in when the recipe is read; do not set it.
    """

    @field_validator("options", mode="before")
    @classmethod
    def _with_types(cls, options: Any) -> Any:
        return convert_unquoted(options)

    @field_validator("target")
    @classmethod
    def _is_target(cls, target: str) -> str:
        split_target(target)
        return target

    @model_validator(mode="before")
    @classmethod
    def _with_code(cls, values: Any, info: ValidationInfo) -> Any:
        """Find the plug-in's source files and fill in `code` when a recipe file is read.

        Settings that come from a job's spec or a home's history keep their recorded `code`.
        """
        if not isinstance(values, dict) or not isinstance(target := values.get("target"), str):
            return values
        context, code = info.context or {}, values.get("code")
        is_written = _mentions(context.get("written"), target)
        if isinstance(code, dict) and is_written:
            folders = [None if code.get("folder") is None else str(code["folder"])]
        elif code is not None and "path" not in context:
            return values
        else:
            beside = [os.path.dirname(os.path.abspath(context["path"]))] if is_written else []
            folders, code = [*beside, os.curdir, None], None
        if source := find_source(target, folders, values.get("version") is not None):
            return values | {"target": source.target, "code": _code_of(source)}
        if code is None and "path" in context and (is_file(target) or values.get("version") is None):
            raise ValueError(_describe_missing_target(target, is_written))
        return values | {"code": code}

    @property
    def _is_builtin(self) -> bool:
        """Whether the plug-in is part of nextscale, and so runs no third-party code."""
        return False

    @property
    def identity(self) -> str:
        """The target and its version or checksum, as readable text: `mine.py:blue, source 0123456789abcdef`.

        These are the values that identify the plug-in in fingerprints.
        """
        if self.version is not None:
            return f"{self.target}, version {self.version}"
        return f"{self.target}, source {self.code.checksum if self.code else 'not found'}"

    def as_compared(self) -> Self:
        """Return a copy for fingerprinting, with the fields that do not affect results reset to defaults."""
        code = Code(checksum=self.code.checksum) if self.code and self.version is None else None
        return self.model_copy(update={"code": code, "gpus": 0.0, "timeout": _TIMEOUT})

    def source(self) -> Source | None:
        """Read the plug-in's current source files from this machine, or return None if they are not here."""
        return find_source(self.target, [self.code.folder if self.code else None], self.version is not None)

    def refreshed(self) -> Self:
        """Return a copy with the current checksum of the source files, or `self` if they are missing."""
        source = self.source()
        return self.model_copy(update={"code": _code_of(source)}) if source else self

    def moved(self, follow: Callable[[str], str]) -> Self:
        """Return a copy whose source folder is updated after a move. `follow` maps old paths to new ones."""
        if self.code is None or self.code.folder is None:
            return self
        entry = self.target.partition(":")[0] if is_file(self.target) else ""
        there = follow(os.path.join(self.code.folder, entry) if entry else self.code.folder)
        code = self.code.model_copy(update={"folder": os.path.dirname(there) if entry else there})
        return self.model_copy(update={"code": code})


def plugins_in(settings: Any, key: str = "") -> Iterator[tuple[str, Plugin]]:
    """Yield the dotted key and the section of every plug-in nested in a recipe or in a job's settings."""
    if isinstance(settings, Plugin):
        yield key, settings
        return
    for name, child in _children(settings).items():
        if type(child) not in SCALAR_TYPES:
            yield from plugins_in(child, f"{key}.{name}" if key else str(name))


def map_plugins[T](settings: T, change: Callable[[Plugin], Plugin]) -> T:
    """Return a copy of the settings with `change` applied to every plug-in in them.

    If no plug-in changes, the original object is returned.
    """
    if isinstance(settings, Plugin):
        return cast(T, change(settings))
    children = _children(settings)
    nested = {name: child for name, child in children.items() if type(child) not in SCALAR_TYPES}
    new = {name: one for name, old in nested.items() if (one := map_plugins(old, change)) is not old}
    if not new:
        return settings
    if isinstance(settings, BaseModel):
        return settings.model_copy(update=new)
    merged = {**children, **new}
    return cast(T, merged if isinstance(settings, dict) else cast(Any, type(settings))(merged.values()))


def _children(node: Any) -> Mapping[Any, Any]:
    if isinstance(node, BaseModel):
        return vars(node)
    if isinstance(node, list | tuple):
        return dict(enumerate(node))
    return node if isinstance(node, dict) else {}


def _mentions(node: Any, target: str) -> bool:
    """Return whether nested dictionaries and lists contain the string object `target` itself (`is`).

    `target` is a plug-in's import path, such as `mine.py:name`. An equal string from `--set` must not match,
    because it may refer to a file in another folder.
    """
    return node is target or any(_mentions(child, target) for child in _children(node).values())


def _code_of(source: Source) -> Code:
    return Code(checksum=source.checksum, folder=None if source.is_installed else str(source.root))


def _describe_missing_target(target: str, is_written: bool) -> str:
    place = split_target(target)[0]
    if is_file(target):
        return f"there is no file {place} {'next to the recipe or ' * is_written}in the current folder"
    return f"there is no module {place}. Install it, or declare a `version` if only the workers have it"
