"""Replace the defaults that gave a wrong result or a leak. A home keeps all its other defaults.

The outputs that such a default has touched become stale. The home records the reason, which `status` shows,
and which stops a run before it would repeat a training or a VLM query.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from nextscale.assets.graph import job_assets
from nextscale.assets.home.history import layers
from nextscale.assets.home.history.layers import freeze_recipe
from nextscale.assets.home.history.moved_paths import follow_move
from nextscale.assets.home.history.recipes import (
    CURRENT,
    HISTORY,
    LOCATION,
    dump_recipe,
    parse_stored,
    recipe_bytes,
    recipe_id,
    replace_current,
)
from nextscale.assets.home.history.repeats import hash_compared_settings
from nextscale.assets.home.home_file import HomeFile, Replacement
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import SEPARATOR
from nextscale.infra.config.yaml_model import _set
from nextscale.infra.files import storage
from nextscale.jobs.common.fingerprints.baseline import AT_BASELINE, BASELINE, Defaults
from nextscale.jobs.curate.scores.builtin_settings import Limits, builtin_of
from nextscale.jobs.curate.scores.settings import Score
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.defaults import find_section
from nextscale.jobs.recipe.includes import parse_with_includes
from nextscale.jobs.recipe.merge import Layer, Values, get_value, is_same_value, make_settings, merge


@dataclass(frozen=True)
class UnsafeDefault:
    """A default that no home keeps. A value that the user has written stays."""

    home_format: int
    """The first format of a home that has the new default."""
    section: str
    """The name of the section's class. For a built-in score's `min` or `max`, that is its `Limits` class."""
    field: str
    new: Any
    """The new default, as a recipe would state it."""
    reason: str
    """The harm that the old default did, as a clause for `status`."""
    is_only_baseline: bool = False
    """Whether only the baseline was unsafe, so that a home which began with a later default keeps that."""

    def spares(self, defaults: Defaults) -> bool:
        """Return whether a table of a home's defaults has a safe value already."""
        baseline = BASELINE[self.section][self.field]
        return self.is_only_baseline and defaults.get(self.section, {}).get(self.field, baseline) != baseline


UNSAFE_DEFAULTS: Sequence[UnsafeDefault] = (
    UnsafeDefault(3, "WatermarkLimits", "max", 0.94, "the watermark limit of 0.5 rejected most clean photos"),
    UnsafeDefault(3, "OpenAiEndpoint", "api_key", None, "OpenAI's key was sent to any server"),
    UnsafeDefault(4, "Fetch", "respect_robots", True, "URLs that robots.txt forbids were downloaded"),
    UnsafeDefault(
        4, "Curation", "redact", {"phone": None, "rewrite": False}, "addresses were not redacted", True
    ),
)

_SHARED_LISTS_FORMAT = 3
"""The first format of a home whose outputs apply block lists and safety scores to every family."""
_UNSHARED_LISTS = "a block list or a safety score applied only to the family that set it"


def replace_unsafe_defaults(home: str, file: HomeFile, home_format: int) -> HomeFile:
    """Replace the unsafe defaults of a home in `home_format` in its recipes, and return its new file."""
    if home_format < _SHARED_LISTS_FORMAT and (current := _read_current(home)):
        file = _record(file, _pair_unshared_lists(home, current[1]), _UNSHARED_LISTS)
    for unsafe in (one for one in UNSAFE_DEFAULTS if one.home_format > home_format):
        if unsafe.spares(file.defaults):
            continue
        old = (BASELINE[unsafe.section] | file.defaults.get(unsafe.section, {}))[unsafe.field]
        if recipes := _replace_in_recipes(home, unsafe, old):
            file = _record(file, _pair_settings(home, *recipes), unsafe.reason)
        file = file.model_copy(update={"defaults": _with_new_default(file.defaults, unsafe)})
    return file


def _with_new_default(defaults: Defaults, unsafe: UnsafeDefault) -> Defaults:
    if unsafe.spares(defaults):
        return defaults
    return defaults | {unsafe.section: defaults.get(unsafe.section, {}) | {unsafe.field: unsafe.new}}


def _record(file: HomeFile, pairs: Iterable[tuple[str, str]], reason: str) -> HomeFile:
    """Return a home's file with a replacement for each pair of hashes of old and new settings."""
    replaced = dict(file.replaced)
    for before, after in pairs:
        # An earlier replacement may have led to the settings that are replaced now.
        for key, one in replaced.items():
            if one.settings == before:
                replaced[key] = Replacement(settings=after, reason=f"{one.reason}; {reason}")
        replaced[before] = Replacement(settings=after, reason=reason)
    return file.model_copy(update={"replaced": replaced})


def _read_current(home: str) -> tuple[Recipe, Recipe] | None:
    """Return the current recipe as it is stored, and with its paths adapted if the home has moved."""
    if (stored := parse_stored(storage.find_bytes(storage.join(home, CURRENT)) or b"")) is None:
        return None
    then = storage.find_bytes(storage.join(home, LOCATION)) or home.encode()
    return stored, follow_move(stored, then.decode(), home)


def _pair_unshared_lists(home: str, recipe: Recipe) -> Iterator[tuple[str, str]]:
    """Yield the hashes of each curation stage's settings without and with the other families' scores."""
    for family in recipe.sources.given():
        own = getattr(getattr(recipe.curation, family), "scores", {})
        if recipe._scores_of(family).keys() != own.keys():
            others = {
                name: section.model_copy(update={"scores": {}})
                for name, section in recipe.curation
                if name != family and hasattr(section, "scores")
            }
            alone = recipe.model_copy(update={"curation": recipe.curation.model_copy(update=others)})
            yield from _pair_settings(home, alone, recipe, f"{family}/")


def _replace_in_recipes(home: str, unsafe: UnsafeDefault, old: Any) -> tuple[Recipe, Recipe] | None:
    """Change the current recipe and the stored files, and return the current recipe before and after."""
    if (found := _read_current(home)) is None:
        return None
    (stored, before), known = found, layers.read_layers(home) or layers.HomeLayers()
    current = known.find_layers(recipe_id(stored)) or freeze_recipe(home, before)
    is_own = not current.file.is_frozen and all(
        current.file.text != one.text for one in known.shipped.values()
    )
    written = _parse_file(current.file) if is_own else {}
    written = merge(written, [Layer("user", current.settings)], keeps_defaults=False).values
    after = _replace_default(before, unsafe, old, written)

    def update(file: layers.RecipeFile) -> layers.RecipeFile:
        if file.is_frozen:
            recipe = parse_stored(file.text.encode())
            return freeze_recipe(home, _replace_default(recipe, unsafe, old, {})).file if recipe else file
        # The text of a shipped recipe is not the user's choice, so a value that it states is overridden.
        keys = _find_keys(_parse_file(file), unsafe, old)
        kept = [*file.kept, *make_settings(dict.fromkeys(keys, unsafe.new), "an upgrade")]
        defaults = file.defaults and _with_new_default(file.defaults, unsafe)
        return file.model_copy(update={"kept": kept, "defaults": defaults})

    file = current.file if is_own else update(current.file)
    current = current.model_copy(update={"file": file, "recipe": recipe_id(after)})
    shipped = {name: update(file) for name, file in known.shipped.items()}
    if after != before or shipped != known.shipped:
        layers.store_layers(
            home, known.model_copy(update={"current": current, "previous": None, "shipped": shipped})
        )
        replace_current(home, after)
        storage.publish_bytes(storage.join(home, LOCATION), home.encode())
    if after != before and not any(_pair_settings(home, before, after)):
        _replace_in_history(home, unsafe, old)
    return None if after == before else (before, after)


def _replace_in_history(home: str, unsafe: UnsafeDefault, old: Any) -> None:
    """Replace a default that enters no fingerprint in the archived recipes, which keep their ids.

    Otherwise a queued training, or the adoption of an earlier model, would bring the old default back.
    """
    for file in storage.list_files(storage.join(home, HISTORY)):
        recipe = parse_stored(storage.read_bytes(file.uri)) if file.uri.endswith(".yaml") else None
        if recipe and (replaced := _replace_default(recipe, unsafe, old, {})) != recipe:
            storage.publish_bytes(file.uri, recipe_bytes(replaced))


def _parse_file(file: layers.RecipeFile) -> Values:
    return parse_with_includes(file.text, file.path, file.included)


def _replace_default(recipe: Recipe, unsafe: UnsafeDefault, old: Any, written: Values) -> Recipe:
    """Return a recipe with the new default wherever it has the old one, except at the keys in `written`."""
    values = dump_recipe(recipe)
    keys = [key for key in _find_keys(values, unsafe, old) if get_value(written, key, ...) is ...]
    for key in keys:
        _set(values, key, unsafe.new)
    return Recipe.model_validate(values, context=AT_BASELINE.context) if keys else recipe


def _find_keys(values: Values, unsafe: UnsafeDefault, old: Any) -> Iterator[str]:
    """Yield each dotted key of a recipe's values that is the unsafe field, and has the old default."""
    for key in _list_keys(values, unsafe.field):
        section, owner = find_section(values, key), get_value(values, key.rpartition(".")[0])
        if section is Score and unsafe.field in Limits.model_fields:
            builtin = builtin_of(owner.get("target"))
            section = builtin.choose_limits(owner.get("options")) if builtin else section
        is_field = section and unsafe.section in (base.__name__ for base in section.__mro__)
        if is_field and is_same_value(get_value(values, key), old):
            yield key


def _list_keys(node: Any, field: str, prefix: str = "") -> Iterator[str]:
    """Yield the dotted keys of nested mappings that end with a name."""
    for name, child in node.items() if isinstance(node, dict) else ():
        if name == field:
            yield prefix + field
        yield from _list_keys(child, field, f"{prefix}{name}.")


def _pair_settings(home: str, before: Recipe, after: Recipe, prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield the hashes of the settings that differ in two recipes, for each asset whose key has a prefix."""
    recipes = [Project(one, home).recipe for one in (before, after)]
    then, now = ({asset.key: asset for asset in job_assets(one)} for one in recipes)
    for key in (key for key in then if key in now and key.startswith(prefix)):
        partitions: list[str | None] = [f"{SEPARATOR}{level}" for level in now[key].levels]
        for partition in partitions or [None]:
            old, new = (
                hash_compared_settings(key, assets[key].compared_settings(recipe, partition))
                for assets, recipe in zip((then, now), recipes, strict=True)
            )
            if old != new:
                yield old, new
