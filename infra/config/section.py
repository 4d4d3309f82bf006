"""Define the base class of every recipe section, and helpers for declaring its fields."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache
from typing import Any, Literal, Self, TypeVar

from pydantic import BaseModel, ConfigDict, create_model, model_validator

SCALAR_TYPES = frozenset({bool, int, float, str, type(None)})
"""The types of most settings. Code that walks a recipe skips them, as `isinstance` is slow for models."""


class Section(BaseModel):
    """The base class of recipe sections, which are immutable and reject unknown keys, NaN and infinity."""

    model_config = ConfigDict(frozen=True, extra="forbid", allow_inf_nan=False)

    @model_validator(mode="after")
    def _limits_admit_something(self) -> Self:
        """Reject a section in which a `min_...` field is above its `max_...` field, as nothing could pass."""
        for name, other in _pair_limits(type(self)):
            least, most = getattr(self, name), getattr(self, other)
            if isinstance(least, int | float) and isinstance(most, int | float) and least > most:
                raise ValueError(f"{name} is above {other}: {least:g} and {most:g}")
        return self


@cache
def _pair_limits(section: type[Section]) -> list[tuple[str, str]]:
    """Return the name of each `min_...` field that has a `max_...` field, together with that field's name."""
    fields = section.model_fields
    pairs = [(name, name.replace("min_", "max_", 1)) for name in fields if name.startswith("min_")]
    return [(name, other) for name, other in pairs if other in fields]


S = TypeVar("S", bound=Section)


def add_fields(names: Iterable[str], build: Callable[[str], Any]) -> Callable[[type[S]], type[S]]:
    """Return a class decorator that gives a section a field for each of the names that it does not declare.

    `build` returns the type and the `Field` for a name.
    """

    def decorate(section: type[S]) -> type[S]:
        if not (fields := {name: build(name) for name in names if name not in section.model_fields}):
            return section
        return create_model(
            section.__name__,
            __base__=section,
            __module__=section.__module__,
            __doc__=section.__doc__,
            **fields,
        )

    return decorate


def is_none(value: object) -> bool:
    """Return whether a value is None. Use it as `exclude_if` to omit an unset setting from stored recipes."""
    return value is None


def _is_empty(value: object) -> bool:
    """Return whether a collection is empty. Use it as `exclude_if` to omit an empty setting when storing."""
    return not value


@dataclass(frozen=True)
class Weights:
    """An annotation that marks a setting as naming weights or other files: `Annotated[str, Weights()]`.

    If the setting is a local path, the content of the files there affects the output as much as the path
    does.
    """

    kind: Literal["model", "text", "pipeline", "path", "dataset"] = "model"
    """The kind of files that the setting names.

    A `model`, a `text` tokenizer and a diffusers `pipeline` may be named by their Hugging Face Hub id. A
    `path` refers to the Hub only if it starts with `hf-hub:`.
    """
    keywords: tuple[str, ...] = ()
    """The values of the setting that are never paths, even if a file has such a name."""
