"""Fill in the defaults that depend on a recipe's other keys, before validation.

Paths are dotted keys, in which `*` matches every key of a group. Values are strings if they come from YAML,
and any object, including validated sections, if they come from Python.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any

from pydantic import BaseModel

from nextscale.infra.config.section import get_default
from nextscale.infra.families import FAMILY_SPECS
from nextscale.jobs.train.settings import Stage

Values = dict[str, Any]


def fill_implied_defaults(values: Values, overridden: Collection[str] = ()) -> Values:
    """Return a recipe's values with the defaults that follow from its sources and benchmarks.

    Args:
        values: the values before validation. They are not modified.
        overridden: the dotted keys that a setting has changed.
    """
    has_new_data = any(key.startswith(("stages", "sources")) for key in overridden)
    for family in list_optional_sources(values):
        values = with_default(values, f"curation.{family}", {})
        # A stored recipe spells out `null`, which would be invalid once a setting has mixed the family in.
        is_needed = has_new_data and is_mixed(values, family) and f"curation.{family}" not in overridden
        if is_needed and isinstance(curation := values["curation"], dict) and curation[family] is None:
            values = values | {"curation": curation | {family: {}}}
    if "scene_albums" in find_at_path(values, "sources.subject.kind"):
        # The published results on synthetic albums were measured with these values.
        values = with_default(values, "curation.subject.min_similarity", 0.6)
        values = with_default(values, "curation.subject.pairs_per_picture", 3)
    if has_only_scenes(values):
        return {"metrics": None, "data_cards": False} | values
    # A benchmark of that name has the same asset key as the section `metrics`.
    return {"metrics": None} | values if "metrics" in _list_given(values.get("benchmarks")) else values


def list_chosen_keys(values: Values, before: Values, overridden: Collection[str]) -> list[str]:
    """Return the overridden keys, with the keys of mixtures replaced by those of the weights that changed.

    Args:
        values: the values with the overrides, before validation.
        before: the values without the overrides.
    """
    chosen = [key for key in overridden if key.split(".")[2:3] != ["mixture"]]
    for stage in _list_given(values.get("stages")):
        path = f"stages.{stage}.mixture"
        old = _list_given(next(find_at_path(before, path), get_default(Stage.model_fields["mixture"])))
        for name, weight in _list_given(next(find_at_path(values, path), None)).items():
            is_set = path in overridden or f"{path}.{name}" in overridden
            with suppress(TypeError, ValueError, OverflowError):  # Validation will report the weight.
                if is_set and float(weight) != float(old.get(name, 0)):
                    chosen.append(f"{path}.{name}")
    return chosen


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
