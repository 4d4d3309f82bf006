"""Look up the default of a recipe key, in the form in which a recipe's file would state it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, get_args, get_origin

from pydantic import BaseModel

from nextscale.infra.config.section import TAGS, default_to_json, get_default
from nextscale.infra.config.yaml_model import _has_tag
from nextscale.jobs.common.fingerprints.baseline import KeptDefaults
from nextscale.jobs.recipe import Recipe


def find_default(values: Any, key: str, kept: KeptDefaults | None = None) -> Any:
    """Return the default of a dotted key, or None if the key is unknown or has no default.

    Args:
        values: a recipe's values before validation. Their tags select the types of the sections on the way.
        kept: the defaults that apply in place of the code's.
    """
    parent, _, name = key.rpartition(".")
    if (section := find_section(values, key)) is None:
        entries = find_default(values, parent, kept) if parent else None
        return entries.get(name) if isinstance(entries, dict) else None
    default = default_to_json(get_default(section.model_fields[name]))
    return kept.list_values(section).get(name, default) if kept else default


def find_section(values: Any, key: str) -> type[BaseModel] | None:
    """Return the class that declares a dotted key, or None for an unknown key or an entry of a mapping."""
    annotation: Any = Recipe
    kind = None
    for name in key.split("."):
        tags = [values[tag] for tag in TAGS if tag in values] if isinstance(values, dict) else []
        kinds = sorted(_list_kinds(annotation), key=lambda kind: not _is_tagged(kind, tags))
        kind = next((one for one in kinds if get_origin(one) is dict or name in one.model_fields), None)
        if kind is None:
            return None
        annotation = get_args(kind)[1] if get_origin(kind) is dict else kind.model_fields[name].annotation
        values = values.get(name) if isinstance(values, dict) else None
    return None if get_origin(kind) is dict else kind


def _list_kinds(annotation: Any) -> Iterator[Any]:
    """Yield the section classes and mapping types that an annotation allows."""
    if get_origin(annotation) is dict or (isinstance(annotation, type) and issubclass(annotation, BaseModel)):
        yield annotation
    else:
        for option in get_args(annotation):
            yield from _list_kinds(option)


def _is_tagged(kind: Any, tags: list[Any]) -> bool:
    return get_origin(kind) is not dict and any(_has_tag(kind, tag) for tag in tags)
