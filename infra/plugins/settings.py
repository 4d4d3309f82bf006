"""The section of a recipe that names a plug-in. Reading it imports nothing of the plug-in."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Self, TypeVar, cast

from pydantic import BaseModel, Field, JsonValue, ValidationInfo, field_validator, model_validator

from nextscale.infra.plugins.source import Source, find_source, is_file, split_target
from nextscale.infra.safe_yaml import with_types
from nextscale.infra.section import Section, is_none

T = TypeVar("T")

_TIMEOUT = 300.0


class Code(Section):
    """A plug-in's source, as found when the recipe was read. With it, a home opens without the files."""

    checksum: str = Field(pattern="^[0-9a-f]{16}$")
    """Checksum of the source that the target uses."""
    folder: str | None = Field(default=None, exclude_if=is_none)
    """Where its file or package is; null for an installed package."""
    archive: str | None = Field(default=None, exclude_if=is_none)
    """For jobs only: a copy of the files, for machines that lack them."""


class Plugin(Section):
    """A function, called as `f(items, **options)`, or a class, built once as `C(**options)`, then called."""

    target: str
    """`mine.py:name`, next to the recipe or in the current folder, or `my_package.module:name`."""
    options: dict[str, JsonValue] = Field(default={})
    """Keyword arguments for the function or the class."""
    version: str | None = Field(default=None, coerce_numbers_to_str=True)
    """Replaces the source's checksum in fingerprints: only a new version recomputes outputs."""
    gpus: float = Field(default=0.0, ge=0)
    """GPUs per worker; may be a fraction."""
    timeout: float = Field(default=_TIMEOUT, gt=0, le=1_000_000)
    """Timeout in seconds for loading, and for each call."""
    code: Code | None = Field(default=None, exclude_if=is_none)
    """Filled in when the recipe is read; do not set it."""

    @field_validator("options", mode="before")
    @classmethod
    def _with_types(cls, options: Any) -> Any:
        return with_types(options)

    @field_validator("target")
    @classmethod
    def _is_target(cls, target: str) -> str:
        split_target(target)
        return target

    @model_validator(mode="before")
    @classmethod
    def _with_code(cls, values: Any, info: ValidationInfo) -> Any:
        """Look at the source when a file is read. A job's spec and a home's history keep what they have."""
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
            raise ValueError(_missing(target, is_written))
        return values | {"code": code}

    @property
    def _is_builtin(self) -> bool:
        """Whether it comes with nextscale, and so runs nobody else's code."""
        return False

    @property
    def identity(self) -> str:
        """What stands for it in fingerprints, in words: `mine.py:blue, source 0123456789abcdef`."""
        if self.version is not None:
            return f"{self.target}, version {self.version}"
        return f"{self.target}, source {self.code.checksum if self.code else 'not found'}"

    def as_compared(self) -> Self:
        """With only what determines its results."""
        code = Code(checksum=self.code.checksum) if self.code and self.version is None else None
        return self.model_copy(update={"code": code, "gpus": 0.0, "timeout": _TIMEOUT})

    def source(self) -> Source | None:
        """Its files as they are now on this machine; None if they are not here."""
        return find_source(self.target, [self.code.folder if self.code else None], self.version is not None)

    def refreshed(self) -> Self:
        """With the checksum of its files as they are now, if they are here."""
        source = self.source()
        return self.model_copy(update={"code": _code_of(source)}) if source else self

    def moved(self, follow: Callable[[str], str]) -> Self:
        """With the folder to which `follow` says that its files have moved."""
        if self.code is None or self.code.folder is None:
            return self
        entry = self.target.partition(":")[0] if is_file(self.target) else ""
        there = follow(os.path.join(self.code.folder, entry) if entry else self.code.folder)
        code = self.code.model_copy(update={"folder": os.path.dirname(there) if entry else there})
        return self.model_copy(update={"code": code})


def plugins_in(settings: Any, key: str = "") -> Iterator[tuple[str, Plugin]]:
    """Every plug-in of a recipe or of a job's settings, with its dotted key."""
    if isinstance(settings, Plugin):
        yield key, settings
        return
    for name, child in _children(settings).items():
        yield from plugins_in(child, f"{key}.{name}" if key else str(name))


def map_plugins(settings: T, change: Callable[[Plugin], Plugin]) -> T:
    """The same settings with every plug-in changed; the very same object if they have none."""
    if isinstance(settings, Plugin):
        return cast(T, change(settings))
    children = _children(settings)
    new = {name: one for name, old in children.items() if (one := map_plugins(old, change)) is not old}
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
    """Whether these very values have a target: an equal one from `--set` may mean another file."""
    return node is target or any(_mentions(child, target) for child in _children(node).values())


def _code_of(source: Source) -> Code:
    return Code(checksum=source.checksum, folder=None if source.is_installed else str(source.root))


def _missing(target: str, is_written: bool) -> str:
    place = split_target(target)[0]
    if is_file(target):
        return f"there is no file {place} {'next to the recipe or ' * is_written}in the current folder"
    return f"there is no module {place}. Install it, or declare a `version` if only the workers have it"
