"""Fill in the defaults that depend on a recipe's other keys, before validation.

Paths are dotted keys, in which `*` matches every key of a group. Values are strings if they come from YAML,
and any object, including validated sections, if they come from Python.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

from pydantic import BaseModel

from nextscale.infra.families import FAMILY_SPECS
from nextscale.jobs.pack.settings import Packing

Values = dict[str, Any]

_DEFAULT_HELD_OUT: float = Packing.model_fields["held_out"].default


def fill_implied_defaults(values: Values) -> Values:
    """Return a copy of a recipe's values with the defaults that follow from its sources and stages."""
    for family in list_optional_sources(values):
        values = with_default(values, f"curation.{family}", {})
    for before, name in pairwise(stages if isinstance(stages := values.get("stages"), dict) else ()):
        # No stage may hold out more than the previous one.
        packings = [next(find_at_path(values["stages"][one], "packing"), None) for one in (before, name)]
        if all(isinstance(one, dict) for one in packings):
            limit = parse_held_out(next(find_at_path(packings[0], "held_out"), None))
            if limit < _DEFAULT_HELD_OUT:
                stage = with_default(values["stages"][name], "packing.held_out", limit)
                values = values | {"stages": values["stages"] | {name: stage}}
    if "scene_albums" in find_at_path(values, "sources.subject.kind"):
        # The published results on synthetic albums were measured with these values.
        values = with_default(values, "curation.subject.min_similarity", 0.6)
        values = with_default(values, "curation.subject.pairs_per_picture", 3)
    if has_only_scenes(values):
        return {"metrics": None, "data_cards": False} | values
    # A benchmark of that name has the same asset key as the section `metrics`.
    return {"metrics": None} | values if "metrics" in _list_given(values.get("benchmarks")) else values


def parse_held_out(value: Any) -> float:
    """Return a stage's held-out fraction, or NaN if it is invalid, so that every comparison is false."""
    try:
        number = _DEFAULT_HELD_OUT if value is None else float(value)
    except TypeError, ValueError, OverflowError:
        return math.nan
    return number if 0 <= number <= 0.5 else math.nan


def list_optional_sources(values: Values) -> list[str]:
    """Return the families that have a source in the recipe, but are curated only if they have a section."""
    families = (spec.name for spec in FAMILY_SPECS if spec.enabled_by == f"curation.{spec.name}")
    return [family for family in families if any(find_at_path(values, f"sources.{family}"))]


def is_mixed(values: Values, family: str) -> bool:
    """Return whether a family has a weight above 0 in the mixture of any stage."""
    return any(str(one) not in ("0", "0.0") for one in find_at_path(values, f"stages.*.mixture.{family}"))


def has_only_scenes(values: Values) -> bool:
    """Return whether every text-to-image source of a recipe is the synthetic scenes dataset."""
    sources = list(find_at_path(values, "sources.t2i.parts.*")) or find_at_path(values, "sources.t2i")
    kinds = [one.get("kind") if isinstance(one, dict) else getattr(one, "kind", None) for one in sources]
    return set(kinds) == {"scenes"}


def find_at_path(node: Any, path: str) -> Iterator[Any]:
    """Yield every value that is set at a path."""
    if not path:
        yield node
        return
    step, _, rest = path.partition(".")
    for key, child in _list_given(node).items():
        if step in ("*", key):
            yield from find_at_path(child, rest)


def with_default(node: Any, key: str, default: Any) -> Any:
    """Return a copy of some values with a default at a dotted key, unless that key is set."""
    if not isinstance(node, dict | BaseModel):
        return node  # Validation will report the wrong type.
    name, _, rest = key.partition(".")
    if rest:
        child = getattr(node, name) if isinstance(node, BaseModel) else node.get(name, {})
        update = {name: with_default(child, rest, default)}
    else:
        update = {} if name in _list_given(node) else {name: default}
    return node.model_copy(update=update) if isinstance(node, BaseModel) else node | update


def _list_given(node: Any) -> Values:
    """Return the explicitly set keys and values of a section or dict, or {} for any other value."""
    if isinstance(node, BaseModel):
        return {key: getattr(node, key) for key in node.model_fields_set}
    return node if isinstance(node, dict) else {}
