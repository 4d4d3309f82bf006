"""Make a recipe independent of the working directory, and keep its layers pointing to the same places.

A layer keeps a relative path, a plug-in or a model's name as the user wrote it. A later command may run in
another folder, or after the home has moved or the model was renamed. It therefore takes these values from the
home's stored recipe, through *anchors*.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from nextscale.infra.config.safe_yaml import copy_values
from nextscale.infra.config.yaml_model import _set
from nextscale.infra.files import storage
from nextscale.infra.plugins.settings import plugins_in
from nextscale.jobs.common.fingerprints.places import is_own_path, map_places
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.merge import Values, get_value
from nextscale.jobs.reinforce.settings import Reinforcement
from nextscale.jobs.train.settings import Stage
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.resolve import choose_model, is_stored_model
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes

T = TypeVar("T", Stage, Reinforcement)


@dataclass(frozen=True)
class Anchor:
    """The resolved form of a relative path, a plug-in or a model's name.

    `values`, by dotted key, replace `written` while the layers still give it at `key`.
    """

    key: str
    written: Any
    values: dict[str, Any]


def find_anchors(written: Values, recipe: Recipe) -> list[Anchor]:
    """Pair each path, plug-in and variant in some layers' merged values with its form in their recipe."""
    blank = map_places(recipe, lambda _: "\0", lambda _: "\0")
    found = {key: {key: value} for key, value in list_changes(blank, recipe).items()}
    found |= {f"variants.{name}": {f"variants.{name}": one} for name, one in recipe.variants.items()}
    for key, plugin in plugins_in(recipe):
        if plugin.code:
            found[f"{key}.target"] = {f"{key}.target": plugin.target, f"{key}.code": plugin.code.model_dump()}
    anchors = [Anchor(key, get_value(written, key), values) for key, values in found.items()]
    return [one for one in anchors if one.written is not None]


def apply_anchors(values: Values, anchors: Sequence[Anchor]) -> tuple[Values, list[str]]:
    """Return a copy of the merged values with the anchors applied, and the targets of anchored plug-ins."""
    values, targets = copy_values(values), []
    for anchor in (one for one in anchors if get_value(values, one.key) == one.written):
        for key, value in anchor.values.items():
            _set(values, key, value)
        targets += [anchor.values[anchor.key]] if anchor.key.endswith(".target") else []
    return values, targets


def anchor_recipe(recipe: Recipe, path: str, home: str, stored: Workspace | None) -> Recipe:
    """Return a recipe with absolute paths, and with the folder of each stored model that it starts from.

    Args:
        path: the recipe's file.
        stored: the home with its stored recipe, or None for a new home.

    Raises:
        UserError: a variant is not valid, or the home lacks a model or checkpoint that `start_from` names.
    """

    def anchor(one: Recipe) -> Recipe:
        # Dagster runs in another working directory, where relative paths would be wrong.
        one = map_places(one, storage.absolute, _absolute_weights)
        return _map_starts(one, partial(_find_start_folder, stored)) if stored else one

    recipe = anchor(recipe)
    if not recipe.variants:
        return recipe
    from nextscale.pipelines.workspace.recipes.variants import with_checked_variants

    return with_checked_variants(recipe, path, home, anchor)


def _absolute_weights(name: str) -> str:
    return storage.absolute(name) if is_own_path(name) else name


def _find_start_folder(workspace: Workspace, start: str) -> str:
    """Return the folder of a stored model or checkpoint (`<model>@<step>`). Other texts are unchanged."""
    name, _, step = start.partition("@")
    is_path = storage.is_absolute(name) or os.path.exists(name)
    if (is_path and not step) or not is_stored_model(workspace.home, name):
        return start
    model = choose_model(workspace, name, None, step=step or None)
    if step:
        return model.weights
    # A local folder is fingerprinted by its content, and a training's output folder can still gain files.
    # Its `model` subfolder does not change.
    return model.place.folder if storage.is_remote(workspace.home) else f"{model.place.folder}/model"


def _map_starts(recipe: Recipe, convert: Callable[[str], str]) -> Recipe:
    """Return the recipe with a function applied to each `start_from` that is set."""

    def update(training: T) -> T:
        start = training.start_from and convert(training.start_from)
        return training if start == training.start_from else training.model_copy(update={"start_from": start})

    stages, rl = {name: update(stage) for name, stage in recipe.stages.items()}, recipe.reinforcement
    return recipe.model_copy(update={"stages": stages, "reinforcement": update(rl) if rl else None})
