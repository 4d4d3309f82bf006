"""This module updates the paths in a stored recipe after its home has been moved."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import Any

from nextscale.infra.files import storage
from nextscale.infra.plugins.settings import map_plugins
from nextscale.jobs.common.fingerprints.places import map_places
from nextscale.jobs.recipe import Recipe


def follow_move(recipe: Recipe, then: str, now: str) -> Recipe:
    """Return a stored recipe with its paths updated for a home that has moved from `then` to `now`."""
    follow = partial(_relocate_path, then=then, now=now)
    if then == now:
        return recipe
    moved = map_plugins(map_places(recipe, follow, follow), lambda plugin: plugin.moved(follow))
    return moved.model_copy(update={"variants": _map_texts(recipe.variants, follow)})


def _map_texts(values: Any, change: Callable[[str], str]) -> Any:
    """Apply `change` to every string in nested dictionaries.

    A recipe's variants are untyped, so any string in them may be a path.
    """
    if isinstance(values, dict):
        return {key: _map_texts(value, change) for key, value in values.items()}
    return change(values) if isinstance(values, str) else values


def _relocate_path(place: str, then: str, now: str) -> str:
    """Return the current location of a recipe's path after the home has moved from `then` to `now`.

    Files in the home's parent folder are assumed to have moved with it. Any other path is changed only if it
    no longer exists at its old location. In both cases, the new location must exist.
    """
    if storage.is_remote(then) != storage.is_remote(now):
        return place
    # If `/a/proj/.nextscale` is now `/b/proj2/.nextscale`, the folder that moved is `/a/proj`.
    old, new = then, now
    while old != new and os.path.basename(old) == os.path.basename(new):
        old, new = os.path.dirname(old), os.path.dirname(new)
    if not f"{place}/".startswith(f"{old}/"):
        return place
    there = new + place.removeprefix(old)
    with_home = f"{place}/".startswith(f"{os.path.dirname(then)}/")
    return there if storage.is_there(there) and (with_home or not storage.is_there(place)) else place
