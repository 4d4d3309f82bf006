"""Make a recipe independent of the working directory, and keep its layers pointing to the same places.

A layer keeps a relative path, a plug-in or a model's name as the user wrote it. A later command may run in
another folder, or after the home has moved or the model was renamed. It therefore takes these values from the
home's stored recipe, through *anchors*.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.plugins.settings import plugins_in
from nextscale.jobs.common.fingerprints.places import is_own_path, map_places
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.exported_model import reads_dialogues
from nextscale.jobs.recipe.merge import Values, get_value
from nextscale.jobs.reinforce.settings import Reinforcement
from nextscale.jobs.train.settings import Stage
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.resolve import choose_model, expand_name, is_stored_model
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes
from nextscale.pipelines.workspace.recipes.recipe_draft import Anchor
from nextscale.pipelines.workspace.recipes.validation import list_stages, list_starts

T = TypeVar("T", Stage, Reinforcement)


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


def find_start_names(home: str, values: Values) -> dict[str, str]:
    """Return each `start_from` of a recipe's values, and its text with a model's id in place of its name.

    A model's name takes precedence over a folder of the same name in the working directory.
    """
    return {one["start_from"]: expand_name(home, one["start_from"]) for one in list_starts(values)}


def find_dialogue_starts(home: str, before: Recipe | None, values: Values) -> frozenset[str]:
    """Return each `start_from` that names a model of dialogues, of the stages that do not set `dialogue`."""
    stages, found = list_stages(values), set[str]()
    for start in (one.get("start_from") for one in stages.values() if "dialogue" not in one):
        if isinstance(start, str) and start.partition("@")[0] not in stages:
            with suppress(UserError, ValueError):  # The check before a run reports it.
                name = _find_start_folder(home, before, expand_name(home, start)) if before else start
                found |= {start} if reads_dialogues(name) else set()
    return frozenset(found)


def anchor_paths(recipe: Recipe, home: str, before: Recipe | None) -> Recipe:
    """Return a recipe with absolute paths, and with the folder of each stored model that it starts from.

    Args:
        before: the home's stored recipe, or None for a new home.

    Raises:
        UserError: the home lacks a model or checkpoint that `start_from` names.
    """
    # Dagster runs in another working directory, where relative paths would be wrong.
    recipe = map_places(recipe, storage.absolute, make_weights_absolute)
    return _map_starts(recipe, partial(_find_start_folder, home, before)) if before else recipe


def make_weights_absolute(name: str) -> str:
    """Return the absolute path of local weights. The name of any other model is unchanged."""
    return storage.absolute(name) if is_own_path(name) else name


def _find_start_folder(home: str, before: Recipe, start: str) -> str:
    """Return the folder of a stored model or checkpoint (`<model>@<step>`). Other texts are unchanged."""
    name, _, step = start.partition("@")
    is_path = storage.is_absolute(name) or os.path.exists(name)
    if (is_path and not step) or not is_stored_model(home, name):
        return start
    model = choose_model(Workspace(home, before), name, None, step=step or None)
    if step:
        return model.weights
    # A local folder is fingerprinted by its content, and a training's output folder can still gain files.
    # Its `model` subfolder does not change.
    return model.place.folder if storage.is_remote(home) else f"{model.place.folder}/model"


def _map_starts(recipe: Recipe, convert: Callable[[str], str]) -> Recipe:
    """Return the recipe with a function applied to each `start_from` that is set."""

    def update(training: T) -> T:
        start = training.start_from and convert(training.start_from)
        return training if start == training.start_from else training.model_copy(update={"start_from": start})

    stages, rl = {name: update(stage) for name, stage in recipe.stages.items()}, recipe.reinforcement
    return recipe.model_copy(update={"stages": stages, "reinforcement": update(rl) if rl else None})
