"""Define the base class of every recipe section, and helpers for declaring its fields."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache
from typing import Any, Literal, Self, TypeVar

from pydantic import BaseModel, ConfigDict, ValidationInfo, create_model, model_validator
from pydantic.fields import FieldInfo
from pydantic_core import to_jsonable_python

SCALAR_TYPES = frozenset({bool, int, float, str, type(None)})
"""The types of most settings. Code that walks a recipe skips them, as `isinstance` is slow for models."""

TAGS = ("kind", "mode")
"""The discriminator keys, whose value selects one of several section types."""

DEFAULTS = "defaults"
"""The key of a validation context with a function that returns other defaults for a section's class."""


class Section(BaseModel):
    """The base class of recipe sections, which are immutable and reject unknown keys, NaN and infinity."""

    # Most sections are only validated as a part of `Recipe`, so their own validators are built on first use.
    model_config = ConfigDict(frozen=True, extra="forbid", allow_inf_nan=False, defer_build=True)

    @model_validator(mode="before")
    @classmethod
    def _apply_kept_defaults(cls, values: Any, info: ValidationInfo) -> Any:
        """Fill in the defaults that the validation context gives in place of the fields' own."""
        find_defaults = info.context.get(DEFAULTS) if info.context else None
        return find_defaults(cls) | values if find_defaults and isinstance(values, dict) else values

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


def get_default(field: FieldInfo) -> Any:
    """Return a field's default, or None if it has none. Other keys are assumed to be unset."""
    if field.default_factory:
        return field.get_default(call_default_factory=True, validated_data={})
    return None if field.is_required() else field.default


def default_to_json(value: Any) -> Any:
    """Convert a default to JSON as a recipe would write it. A section keeps only its tag and the keys set."""
    if type(value) in SCALAR_TYPES:
        return value
    if isinstance(value, BaseModel):
        stated = [name for name in type(value).model_fields if name in (*TAGS, *value.model_fields_set)]
        return {name: default_to_json(getattr(value, name)) for name in stated}
    if isinstance(value, dict):
        return {key: default_to_json(one) for key, one in value.items()}
    return to_jsonable_python(value)


def is_none(value: object) -> bool:
    """Return whether a value is None. A stored file uses it as `exclude_if`, to omit a key that is unset.

    Settings omit no key, because a reader would fill it in with a default that may have changed.
    """
    return value is None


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
