"""Rewrite a home's recipes with every key spelt out, and find the defaults that the home keeps.

Releases before 0.5.0 stored no layers. Such a home gets the recipes that it has run as its shipped recipes.
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from pathlib import PurePath
from typing import Any

import yaml
from pydantic import ValidationError

from nextscale.assets.home.history import layers
from nextscale.assets.home.history.fit import Fit
from nextscale.assets.home.history.layers import freeze_recipe
from nextscale.assets.home.history.moved_paths import follow_move
from nextscale.assets.home.history.recipes import (
    CURRENT,
    HISTORY,
    LOCATION,
    archive,
    recipe_bytes,
    recipe_id,
    require_not_newer,
)
from nextscale.assets.home.home_file import HomeFile
from nextscale.infra.config.safe_yaml import load_stored
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.fingerprints.baseline import Defaults, KeptDefaults
from nextscale.jobs.common.fingerprints.named_models import named_models
from nextscale.jobs.common.fingerprints.places import BUILTIN, is_own_path, map_places
from nextscale.jobs.recipe import FORMAT, Recipe
from nextscale.jobs.recipe.implied import Values, has_only_scenes
from nextscale.jobs.recipe.includes import list_shipped_files
from nextscale.model.exports.shipped_models import find_shipped
from nextscale.pipelines.migrate.recipe_formats import convert_recipe

_FIRST_RECIPE = "recipes/0.1.0.yaml"
"""The file in which releases up to 0.8.0 kept the recipe of 0.1.0, once another recipe had replaced it."""
_ORIGINAL = "recipes/unmigrated.yaml"
_NEXTFLOW_HELD_OUT = 0.1

_LAST_DEFAULTS: Defaults = {
    "Inference": {"fast_kernels": True},
    "RaftFlow": {"device": None},
    "SubjectCuration": {"min_similarity": "auto", "pairs_per_picture": 5},
}
"""The defaults in which a new home of release 0.8.0 differed from the baseline."""


@dataclass(frozen=True)
class StoredRecipes:
    """The results of converting a home's recipes."""

    file: HomeFile
    current: Recipe | None
    first: tuple[Values, Recipe] | None
    """The stored values of the recipe of release 0.1.0 and their conversion, if the home has that recipe."""


def convert_stored_recipes(home: str) -> StoredRecipes:
    """Convert a home's current recipe, its history and its layers.

    Raises:
        UserError: the current recipe or the layers are damaged, or a newer release wrote them.
    """
    # Homes that were first curated before release 0.7.0 share no images.
    is_marked, is_curated = (
        storage.is_there(f"{home}/{path}") for path in ("recipes/shares-images", "curated")
    )
    defaults = _LAST_DEFAULTS | {"Recipe": {"share_images": is_marked or not is_curated}}
    values, first_values = (_read_values(storage.join(home, path)) for path in (CURRENT, _FIRST_RECIPE))
    first_values = values if values and _is_of_first_release(values) else first_values
    current = _convert_current(home, values, defaults) if values else None
    history = _convert_history(home, defaults)
    first = None
    if first_values:
        weights = list_weights(current) if current else []
        first = first_values, _locate_weights(_parse(first_values, defaults, home), home, weights)
        archive(home, first[1])
    older = [(one, recipe) for one, recipe in history.values() if _find_format(one) < FORMAT]
    older += [first] if first else []
    older += [(values, current)] if values and current and _find_format(values) < FORMAT else []
    if current:
        ids = {name: recipe_id(recipe) for name, (_, recipe) in history.items()}
        _convert_layers(home, current, {recipe.name: recipe for _, recipe in older}, ids)
    if not older:
        # Release 0.1.1 stored no recipe in a home that only Dagster had used.
        unstated = None if current or history else 2
        return StoredRecipes(HomeFile(defaults=defaults, recipe_format=unstated), current, first)
    last_values, last = older[-1]
    file = HomeFile(defaults=_add_older_defaults(defaults, last), recipe_format=_find_format(last_values))
    return StoredRecipes(file, current, first)


def _read_values(uri: str) -> Values | None:
    if (data := storage.find_bytes(uri)) is None:
        return None
    require_not_newer(uri)
    with suppress(yaml.YAMLError, ValueError):
        if isinstance(values := load_stored(data), dict) and values:
            return values
    raise UserError("the stored recipe is damaged", uri, "Restore it, or move it away")


def _is_of_first_release(values: Values) -> bool:
    return "ray_address" in values and "device" not in values


def _find_format(values: Values) -> int:
    """Return the format of a stored recipe. Releases 0.1.0 and 0.1.1 stated none."""
    return 1 if _is_of_first_release(values) else int(values.get("format") or 2)


def _parse(values: Values, defaults: Defaults, where: str) -> Recipe:
    try:
        # A stored recipe that lacks these keys is older than they are.
        values, own = convert_recipe({"metrics": None, "data_cards": False} | values, _find_format(values))
        return Recipe.model_validate(values, context=KeptDefaults(defaults, own).context)
    except (ValueError, TypeError) as error:
        first = error.errors()[0] if isinstance(error, ValidationError) else None
        why = f"{'.'.join(map(str, first['loc']))}: {first['msg']}" if first else error
        raise UserError(
            f"the stored recipe is invalid ({why})", where, "Restore it, or move it away"
        ) from error


def _convert_current(home: str, values: Values, defaults: Defaults) -> Recipe:
    uri = storage.join(home, CURRENT)
    then = storage.find_bytes(storage.join(home, LOCATION)) or home.encode()
    recipe = follow_move(_parse(values, defaults, uri), then.decode(), home)
    recipe = _locate_weights(recipe, home, []) if _is_of_first_release(values) else recipe
    storage.publish_bytes(storage.join(home, _ORIGINAL), storage.read_bytes(uri))
    storage.publish_bytes(uri, recipe_bytes(recipe))
    storage.publish_bytes(storage.join(home, LOCATION), home.encode())
    return recipe


def _convert_history(home: str, defaults: Defaults) -> dict[str, tuple[Values, Recipe]]:
    """Store each archived recipe under its old id, to which origins refer, and under its new id.

    Returns:
        The stored values and the recipe by the old id, oldest first. A damaged file is left as it is.
    """
    uris = [one.uri for one in storage.list_files(storage.join(home, HISTORY)) if one.uri.endswith(".yaml")]
    found = {}
    for uri in sorted(uris, key=storage.modified):
        require_not_newer(uri)
        with suppress(UserError):
            recipe = _parse(values := _read_values(uri) or {}, defaults, uri)
            recipe = follow_move(recipe, (storage.find_bytes(f"{uri}.home") or home.encode()).decode(), home)
            found[PurePath(uri).stem] = values, recipe
    for name, (_, recipe) in found.items():
        archive(home, recipe, name)
        archive(home, recipe)
    return found


def list_weights(recipe: Recipe) -> list[str]:
    """Return the name or path of all weights in a recipe."""
    return [one.name.removeprefix("local-dir:") for one in named_models(recipe)]


def _locate_weights(recipe: Recipe, home: str, later: list[str]) -> Recipe:
    """Make the relative paths of weights absolute. Release 0.1.0 did not store its working directory."""
    return map_places(recipe, str, lambda name: locate_weights(name, home, later))


def locate_weights(name: str, home: str, later: list[str]) -> str:
    """Return the path that a name of weights stands for, or else the name. `later` has paths to try."""
    if storage.is_absolute(name) or f"{name}/".startswith(BUILTIN):
        return name
    ending = "/" + "/".join(part for part in name.split("/") if part.strip("."))
    places = [name, *(one for one in later if one.endswith(ending)), f"{home}/../{name}"]
    return next((storage.absolute(one) for one in places if is_own_path(one)), name)


def _add_older_defaults(defaults: Defaults, recipe: Recipe) -> Defaults:
    """Add the defaults of release 0.1.1 that a recipe of format 2 still has."""
    reports: dict[str, Any] = {}
    if not has_only_scenes({"sources": recipe.sources}):
        reports = {key: value for key in ("metrics", "data_cards") if not (value := getattr(recipe, key))}
    base = recipe.model.pretrained
    is_builtin = base and not find_shipped(base) and recipe.model.text_tokenizer == "builtin"
    tokenizer = {"Model": {"text_tokenizer": "builtin"}} if is_builtin else {}
    return defaults | {"Recipe": defaults["Recipe"] | reports} | tokenizer


def _convert_layers(home: str, current: Recipe, older: dict[str, Recipe], ids: dict[str, str]) -> None:
    """Store a home's layers with the new ids of their recipes.

    Args:
        older: the last recipe of each name that the home has run in an earlier format.
        ids: the new id of each archived recipe by its old id.
    """
    uri = storage.join(home, layers.FILE)
    # `read_layers` reports a damaged file.
    with suppress(ValueError, TypeError, AttributeError, RecursionError):
        stored = json.loads(storage.find_bytes(uri) or b"")
        for one in filter(None, (stored.get("current"), stored.get("previous"))):
            one.pop("is_inferred", None)
            one["recipe"] = ids.get(one.get("recipe"), "")
        storage.publish_bytes(uri, json.dumps(_drop_assumed_formats(stored)).encode())
    known = layers.read_layers(home)
    if known is None:
        shipped = list_shipped_files()
        files = {name: freeze_recipe(home, recipe).file for name, recipe in older.items()}
        keys = {name: (name, f"{name}.yaml") if name in shipped else (f"name={name}",) for name in files}
        known = layers.HomeLayers(
            current=freeze_recipe(home, current),
            shipped={key: files[name] for name in files for key in keys[name]},
        )
    elif (one := known.current) and one.fit and one.fit not in known.fits.values() and current.name in older:
        # Those releases left out parts of a fit for some settings, which the same command must not add now.
        frozen = {current.name: freeze_recipe(home, current).file} if current.name in known.shipped else {}
        known = known.model_copy(update={"shipped": known.shipped | frozen})
    layers.store_layers(home, _keep_held_out(known))


def _keep_held_out(known: layers.HomeLayers) -> layers.HomeLayers:
    """Give the rule `much_data` of `nextflow` the held-out fractions that release 0.8.0 used for it."""

    def update(fit: Fit) -> Fit:
        part = fit.parts.get("much_data", {})
        keys = [key for key in part if key.endswith(".packing.held_out")][:-1]
        parts = fit.parts | {"much_data": part | dict.fromkeys(keys, _NEXTFLOW_HELD_OUT)}
        return fit.model_copy(update={"parts": parts}) if keys else fit

    changes: dict[str, Any] = {"fits": {key: update(fit) for key, fit in known.fits.items()}}
    for name, one in (("current", known.current), ("previous", known.previous)):
        changes[name] = one.model_copy(update={"fit": update(one.fit)}) if one and one.fit else one
    return known.model_copy(update=changes)


def _drop_assumed_formats(node: Any) -> Any:
    if not isinstance(node, dict):
        return node
    return {key: _drop_assumed_formats(value) for key, value in node.items() if key != "assumed_format"}
