"""List a recipe's values with their origins, and write the values that are no defaults as a short recipe."""

from __future__ import annotations

import difflib
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel

from nextscale.assets.home.history.layers import Layers, RecipeFile
from nextscale.assets.home.history.recipes import _as_yaml
from nextscale.infra.config import yaml_model
from nextscale.infra.config.section import TAGS, get_default
from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import FORMAT, Recipe
from nextscale.jobs.recipe.implied import fill_implied_defaults
from nextscale.jobs.recipe.merge import (
    LayerName,
    Origin,
    Values,
    get_value,
    is_same_value,
    is_within,
    overlaps,
)
from nextscale.pipelines.workspace.recipes.inherited import inherit
from nextscale.pipelines.workspace.recipes.previews import preview_recipe
from nextscale.pipelines.workspace.recipes.recipe_changes import has_dotted_entries, list_changes, to_json
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.resolving import Resolution

_MAX_ROUNDS = 5
"""The limit on rounds of spelling out defaults in a short recipe. Each can change derived values."""


@dataclass(frozen=True)
class RecipeValue:
    """One value of a recipe, and where it came from."""

    key: str
    """The dotted key, as `--set` takes it."""
    value: Any
    """The value as JSON data."""
    layer: LayerName
    """The layer that set the value, or `derived` if the value follows from another one."""
    origin: str
    """The source of the value, such as `photos.yaml:46`, `fit: rule workers` or `--set`."""


def list_values(resolution: Resolution, key: str | None = None) -> list[RecipeValue]:
    """Return the values that differ from the defaults or that the user or the fit has set.

    Args:
        key: a dotted key. If it is given, all values at that key are returned, also the defaults.

    Raises:
        UserError: the recipe has no such key.
    """
    draft, recipe = resolution.draft, resolution.recipe
    if key is not None and is_within(key, "fit"):
        what = "the section `fit` is applied before a run, so only its values remain"
        raise UserError(what, "KEY", f"See its rules in {draft.locate('fit')}")
    if key is not None:
        require_key(recipe, key, "KEY")
    merged = draft.apply_anchors(draft.merged)
    inherited = inherit(merged.values, merged, resolution.facts.base_models)
    implied, kept, found = fill_implied_defaults(inherited), dict(_list_kept_defaults(draft, recipe)), []
    for name, value, is_default in _walk("", recipe, None):
        if key is not None and not overlaps(name, key):
            continue
        if origin := _find_origin(draft, name):
            layer, source = _describe_origin(draft, name, value, origin)
        elif get_value(inherited, name) is not None:
            layer, source = "base model", f"base model {recipe.model.pretrained}"
        elif is_default:
            layer, source = "default", "default"
        elif is_same_value(kept.get(name, ...), value):
            layer, source = "default", "earlier default, which the home or the format keeps"
        else:
            is_implied = get_value(implied, name, ...) is not ...
            layer, source = (
                ("default", "default") if is_implied else ("derived", "derived from another value")
            )
        if key is not None or not is_default or layer in ("user", "fit"):
            found.append(RecipeValue(name, value, layer, source))
    return found


def _list_kept_defaults(draft: Draft, node: Any, prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the dotted key and the value of each default that a draft has in place of the code's."""
    if isinstance(node, BaseModel):
        yield from ((prefix + name, one) for name, one in draft.defaults.list_values(type(node)).items())
    for name, child in dict(node).items() if isinstance(node, BaseModel | dict) else ():
        yield from _list_kept_defaults(draft, child, f"{prefix}{name}.")


def require_key(recipe: Recipe, key: str, where: str, preferred: Sequence[str] = ()) -> None:
    """Raise a `UserError` that suggests the nearest keys if a recipe has no value at a dotted key.

    Args:
        where: the argument that names the key.
        preferred: keys to suggest before any others.
    """
    values = {name: value for name, value, _ in _walk("", recipe, None)}
    if any(
        is_within(name, key) or (is_within(key, name) and isinstance(values[name], dict)) for name in values
    ):
        return
    if off := next((name for name in values if is_within(key, name) and values[name] is None), None):
        raise UserError(f"the recipe has no {key!r}, because {off} is null", where)
    close = [one for one in preferred if one.endswith(f".{key}")]
    close = close or difflib.get_close_matches(key[:200], preferred, n=1)
    close = close or yaml_model._find_meant_keys(Recipe, recipe.model_dump(exclude_defaults=True), key[:200])
    close = close or difflib.get_close_matches(key[:200], values, n=1)
    fix = (
        f"Did you mean {' or '.join(map(repr, close))}?" if close else "List the keys with: nextscale recipe"
    )
    raise UserError(f"unknown key {key[:200]!r}", where, fix)


def format_short_recipe(recipe: Recipe, home: str) -> str:
    """Return the YAML of a recipe without the values that it would also get by default.

    The text has no `fit` section, so it gives the same recipe on any machine and in any home.
    """
    values: Values = {"format": FORMAT}
    changes = {key: value for key, value, is_default in _walk("", recipe, None) if not is_default}
    # The base model and other keys can change a default, which must then be spelt out.
    for _ in range(_MAX_ROUNDS):
        for key, value in changes.items():
            yaml_model._set(values, key, value)
        text = _as_yaml(values)
        if not (again := preview_recipe(Draft(home, Layers(file=RecipeFile(path="recipe.yaml", text=text))))):
            break
        if not (changes := list_changes(again.recipe, recipe)):
            return text
    return _as_yaml(to_json(recipe))


def _walk(key: str, value: Any, default: Any) -> Iterator[tuple[str, Any, bool]]:
    """Yield the dotted key and the JSON value of everything in a section, and whether it is the default."""
    prefix = f"{key}." if key else ""
    found: list[tuple[str, Any, bool]] = []
    if isinstance(value, BaseModel):
        is_alike = type(default) is type(value)
        for name, field in type(value).model_fields.items():
            # A tag is never a default where it selects the type of its section.
            own = getattr(default, name) if is_alike else ... if name in TAGS else get_default(field)
            found += _walk(prefix + name, getattr(value, name), own)
        if not is_alike and all(is_default for *_, is_default in found):
            yield key, {}, False
    elif value and has_dotted_entries(value):
        # A mapping in a file replaces the default mapping, so one changed entry makes all entries count.
        for name, one in value.items():
            found += _walk(prefix + name, one, one if value == default else ...)
    else:
        yield key, to_json(value), value == default
    yield from found


def _find_origin(draft: Draft, key: str) -> Origin | None:
    """Return the origin of the value at a key. For a mapping, this is the origin of its last entry."""
    origins = draft.merged.origins
    return origins.get(key) or next((origins[one] for one in reversed(origins) if is_within(one, key)), None)


def _describe_origin(draft: Draft, key: str, value: Any, origin: Origin) -> tuple[LayerName, str]:
    layer, setting = origin.layer.name, origin.setting
    if layer == "derived" and setting:
        return layer, f"derived from {setting.key}"
    # Validation lowers a held-out fraction to the previous stage's, and drops a replaced stage length.
    written = get_value(draft.merged.values, key)
    if isinstance(value, int | float) and not isinstance(value, bool) and not is_same_value(written, value):
        return "derived", "derived from another value"
    if layer == "base model" and setting:
        return layer, f"base model {setting.origin}"
    if setting or layer == "default":
        return layer, setting.origin if setting else "default"
    if draft.layers.file.is_frozen:
        return layer, "the recipe that the home stored"
    return layer, os.path.basename(draft.locate(key))
