"""Compare two recipes, and express their differences as settings by dotted key."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from pydantic import BaseModel
from pydantic_core import to_jsonable_python

from nextscale.assets.home.history.recipes import _FITTED, _unset_gpu_keys
from nextscale.jobs.recipe import Recipe


def list_changes(before: Recipe, after: Recipe) -> dict[str, Any]:
    """Return the JSON values, by dotted key, that turn one recipe into another.

    A section or mapping is returned whole if it is new, has another type, or has lost or reordered entries.
    """
    return {key: to_json(value) for key, value in _compare("", before, after)}


def to_json(value: Any) -> Any:
    """Convert a recipe's value to JSON, without the unset keys that are chosen to fit the GPUs."""
    if isinstance(value, BaseModel):
        return value.model_dump(mode="json", exclude=_unset_gpu_keys(value))
    if isinstance(value, dict):
        return {str(key): to_json(one) for key, one in value.items()}
    return to_jsonable_python(value)


def has_dotted_entries(value: Any) -> bool:
    """Return whether a value is a mapping whose entries can all be named by dotted keys."""
    return isinstance(value, dict) and all(isinstance(key, str) and key and "." not in key for key in value)


def _compare(key: str, before: Any, after: Any) -> Iterator[tuple[str, Any]]:
    prefix = f"{key}." if key else ""
    if isinstance(after, BaseModel) and type(before) is type(after):
        # On a GPU, such a key is chosen automatically unless it is set, even to its default.
        pinned = _FITTED & after.model_fields_set - before.model_fields_set
        for name, value in after:
            if name in pinned:
                yield prefix + name, value
            else:
                yield from _compare(prefix + name, getattr(before, name), value)
    elif (
        isinstance(before, dict) and has_dotted_entries(after) and list(after)[: len(before)] == list(before)
    ):
        for name, value in after.items():
            yield from _compare(prefix + name, before.get(name, ...), value)
    elif before != after or (isinstance(after, dict) and list(before) != list(after)):
        yield key, after
