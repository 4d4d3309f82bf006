"""The recipe that a command should use: a file, a shipped one or the home's, with the user's overrides."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.plugins.trust import trust
from nextscale.infra.settings import resolve_home
from nextscale.jobs.fingerprints.places import is_own_path, map_places
from nextscale.jobs.recipe import Recipe, read_recipe
from nextscale.pipelines.compat.earlier_defaults import keep_earlier_defaults
from nextscale.pipelines.compat.shipped_recipes import select_recipe_file, undo_recipe_changes
from nextscale.pipelines.workspace.home import Workspace, _find_stored, relocate_paths, resume
from nextscale.pipelines.workspace.resolve import choose_model, is_stored_model

SHIPPED = Path(__file__).parents[1] / "recipes"


def shipped_recipes() -> Iterator[str]:
    """Names of the recipes that come with the package."""
    return (path.stem for path in sorted(SHIPPED.glob("*.yaml")))


def draft(home: str | None, recipe: str | None, overrides: list[str] | None = None) -> Workspace:
    """A home with a recipe that is not stored in it yet: its sources may not exist.

    Args:
        home: a folder or `s3://bucket/prefix`; default: NEXTSCALE_HOME, else ./.nextscale.
        recipe: a YAML file, or the name of a shipped recipe; default: the home's own.
        overrides: `dotted.key=value` settings that override the file.

    Raises:
        UserError: the recipe cannot be read or is invalid.
    """
    names = list(shipped_recipes())
    stored = _find_stored(resolve_home(home))
    if recipe is None:
        path = resume(home).recipe_path
    elif recipe in names:  # even if there is a file of the same name
        path = str(select_recipe_file(SHIPPED, recipe, stored))
        overrides = [*undo_recipe_changes(recipe, stored), *(overrides or [])]
    elif os.path.isfile(recipe):
        path = recipe
    else:
        fix = f"Use a YAML file, or the name of a shipped recipe: {', '.join(names)}"
        raise UserError("no such recipe", recipe, fix)
    model = read_recipe(path, overrides, stored.recipe.format if stored else None, resolve_home(home))
    if recipe is not None:
        trust(model)
    else:  # on a full or read-only disk, `resume` cannot update the file of a home that has moved
        model = relocate_paths(model, resolve_home(home))
    model = keep_earlier_defaults(model, resolve_home(home), stored)

    def anchored(one: Recipe) -> Recipe:
        # Dagster runs in another folder, where relative paths would not match.
        one = map_places(one, storage.absolute, _absolute_weights)
        return _with_stored_starts(one, stored) if stored else one

    model = anchored(model)
    if model.variants:
        from nextscale.pipelines.workspace.variants import runs_of, with_checked_variants

        model = with_checked_variants(model, path, resolve_home(home), anchored)
        if recipe is not None:
            trust([run.recipe for run in runs_of(model, resolve_home(home))])
    return Workspace(resolve_home(home), model)


def _absolute_weights(name: str) -> str:
    return storage.absolute(name) if is_own_path(name) else name


def _with_stored_starts(recipe: Recipe, workspace: Workspace) -> Recipe:
    """The recipe with folders where a `start_from` names a model of the home, or `<model>@<step>`.

    Raises:
        UserError: the home has no such model or checkpoint.
    """

    def resolved(start: str | None) -> str | None:
        name, _, step = (start or "").partition("@")
        is_path = storage.is_absolute(name) or os.path.exists(name)
        if (is_path and not step) or not is_stored_model(workspace.home, name):
            return start
        model = choose_model(workspace, name, None, step=step or None)
        if step:
            return model.weights
        # A local folder counts by its content, and that of a training still gains files.
        return model.place.folder if storage.is_remote(workspace.home) else f"{model.place.folder}/model"

    stages = {
        name: stage.model_copy(update={"start_from": resolved(stage.start_from)})
        for name, stage in recipe.stages.items()
    }
    rl = recipe.reinforcement
    rl = rl.model_copy(update={"start_from": resolved(rl.start_from)}) if rl else None
    return recipe.model_copy(update={"stages": stages, "reinforcement": rl})


def begin(home: str | None, recipe: str | None, overrides: list[str] | None = None) -> Workspace:
    """Make a recipe the current one of a home; arguments and errors are those of `draft`."""
    workspace = draft(home, recipe, overrides)
    workspace.keep_recipe()
    return workspace
