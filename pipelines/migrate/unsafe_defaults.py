"""Replace the defaults that gave a wrong result or a leak. A home keeps all its other defaults.

The outputs that such a default has touched become stale. The home records the reason, which `status` shows,
and which stops a run before it would repeat a training or a VLM query.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel

from nextscale.assets.graph import job_assets
from nextscale.assets.home.history import layers
from nextscale.assets.home.history.layers import freeze_recipe
from nextscale.assets.home.history.moved_paths import follow_move
from nextscale.assets.home.history.recipes import (
    CURRENT,
    LOCATION,
    dump_recipe,
    parse_stored,
    recipe_id,
    replace_current,
)
from nextscale.assets.home.history.repeats import hash_compared_settings
from nextscale.assets.home.home_file import HomeFile, Replacement
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import SEPARATOR
from nextscale.infra.config.yaml_model import _set
from nextscale.infra.files import storage
from nextscale.jobs.common.fingerprints.baseline import AT_BASELINE, BASELINE
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.includes import parse_with_includes
from nextscale.jobs.common.recipe.merge import Layer, get_value, is_same_value, merge


@dataclass(frozen=True)
class UnsafeDefault:
    """A default that no home keeps. A value that the user has written stays."""

    home_format: int
    """The first format of a home that has the new default."""
    section: str
    """The name of the section's class."""
    field: str
    new: Any
    """The new default, as a recipe would state it."""
    reason: str
    """The harm that the old default did, as a clause for `status`."""


UNSAFE_DEFAULTS: Sequence[UnsafeDefault] = ()


def replace_unsafe_defaults(home: str, file: HomeFile, home_format: int) -> HomeFile:
    """Replace the unsafe defaults of a home in `home_format` in its recipes, and return its new file."""
    for unsafe in (one for one in UNSAFE_DEFAULTS if one.home_format > home_format):
        own = file.defaults.get(unsafe.section, {})
        old = (BASELINE[unsafe.section] | own)[unsafe.field]
        defaults = file.defaults | {unsafe.section: own | {unsafe.field: unsafe.new}}
        replaced = dict(file.replaced)
        if recipes := _replace_in_recipes(home, unsafe, old):
            for before, after in _pair_settings(home, *recipes):
                # An earlier replacement may have led to the settings that are replaced now.
                for key, one in replaced.items():
                    replaced[key] = (
                        one.model_copy(update={"settings": after}) if one.settings == before else one
                    )
                replaced[before] = Replacement(settings=after, reason=unsafe.reason)
        file = file.model_copy(update={"defaults": defaults, "replaced": replaced})
    return file


def _replace_in_recipes(home: str, unsafe: UnsafeDefault, old: Any) -> tuple[Recipe, Recipe] | None:
    """Change the current recipe and the frozen recipes, and return the current recipe before and after."""
    if (stored := parse_stored(storage.find_bytes(storage.join(home, CURRENT)) or b"")) is None:
        return None
    then = storage.find_bytes(storage.join(home, LOCATION)) or home.encode()
    before = follow_move(stored, then.decode(), home)
    known = layers.read_layers(home) or layers.HomeLayers()
    current = known.find_layers(recipe_id(stored)) or freeze_recipe(home, before)
    written = {} if current.file.is_frozen else _parse_file(current.file)
    written = merge(written, [Layer("user", current.settings)], keeps_defaults=False).values
    after = _replace_default(before, unsafe, old, written)

    def update(file: layers.RecipeFile) -> layers.RecipeFile:
        recipe = parse_stored(file.text.encode()) if file.is_frozen else None
        return freeze_recipe(home, _replace_default(recipe, unsafe, old, {})).file if recipe else file

    current = current.model_copy(update={"file": update(current.file), "recipe": recipe_id(after)})
    shipped = {name: update(file) for name, file in known.shipped.items()}
    layers.store_layers(
        home, known.model_copy(update={"current": current, "previous": None, "shipped": shipped})
    )
    replace_current(home, after)
    storage.publish_bytes(storage.join(home, LOCATION), home.encode())
    return before, after


def _parse_file(file: layers.RecipeFile) -> dict[str, Any]:
    return parse_with_includes(file.text, file.path, file.included)


def _replace_default(recipe: Recipe, unsafe: UnsafeDefault, old: Any, written: dict[str, Any]) -> Recipe:
    """Return a recipe with the new default wherever it has the old one, except at the keys in `written`."""
    values = dump_recipe(recipe)
    for key in _find_keys(recipe, unsafe):
        if get_value(written, key, ...) is ... and is_same_value(get_value(values, key), old):
            _set(values, key, unsafe.new)
    return Recipe.model_validate(values, context=AT_BASELINE.context)


def _find_keys(node: Any, unsafe: UnsafeDefault, prefix: str = "") -> Iterator[str]:
    """Yield each dotted key of a recipe that is the field with the unsafe default."""
    if unsafe.section in (base.__name__ for base in type(node).__mro__):
        yield prefix + unsafe.field
    for name, child in dict(node).items() if isinstance(node, BaseModel | dict) else ():
        yield from _find_keys(child, unsafe, f"{prefix}{name}.")


def _pair_settings(home: str, before: Recipe, after: Recipe) -> Iterator[tuple[str, str]]:
    """Yield the hashes of each asset's settings in two recipes, where they differ."""
    recipes = [Project(one, home).recipe for one in (before, after)]
    then, now = ({asset.key: asset for asset in job_assets(one)} for one in recipes)
    for key in (key for key in then if key in now):
        partitions: list[str | None] = [f"{SEPARATOR}{level}" for level in now[key].levels]
        for partition in partitions or [None]:
            old, new = (
                hash_compared_settings(key, assets[key].compared_settings(recipe, partition))
                for assets, recipe in zip((then, now), recipes, strict=True)
            )
            if old != new:
                yield old, new
