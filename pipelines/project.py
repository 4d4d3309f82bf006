"""Load the project whose recipe and home are set in the environment."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from nextscale.assets.home.history.recipes import CURRENT
from nextscale.assets.home.home_file import read_home_file
from nextscale.assets.home.project import Project
from nextscale.infra.config.settings import RECIPE_VARIABLE, dagster_home, resolve_home
from nextscale.infra.config.yaml_model import _read
from nextscale.infra.files import storage
from nextscale.infra.plugins.trust import trust
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.includes import find_whole_include, parse_recipe
from nextscale.pipelines.workspace.home import Workspace, open_home
from nextscale.pipelines.workspace.recipes.reading import read_recipe

DEMO_RECIPE = str(Path(__file__).parent / "recipes" / "demo.yaml")


def load_recipe(path: str | None = None, overrides: list[str] | None = None) -> Recipe:
    """Load the recipe at `path`, else the one that NEXTSCALE_RECIPE names, else the shipped demo recipe.

    Raises:
        UserError: the file cannot be read or is invalid. The message names the file and line.
    """
    chosen = path or os.environ.get(RECIPE_VARIABLE) or DEMO_RECIPE
    # Only the recipe that the environment names is known to run in the home.
    recipe = read_recipe(chosen, overrides, None if path else read_home_file(open_home()))
    if path or not _is_stored(chosen):
        trust(recipe)
    return recipe


def _is_stored(path: str) -> bool:
    """Return whether a path is the home's stored recipe, or the local copy that `nextscale up` uses."""
    home = resolve_home()
    return path in (storage.join(home, CURRENT), storage.join(dagster_home(home), "recipe.yaml"))


def project_from_environment() -> Project:
    """Load the project whose home and recipe are named by NEXTSCALE_HOME and NEXTSCALE_RECIPE."""
    path = os.environ.get(RECIPE_VARIABLE) or DEMO_RECIPE
    if _is_stored(path):
        from nextscale.pipelines.api.launchpad import prepare_step

        return Project(load_recipe(), resolve_home(), prepare_step=prepare_step)
    if not (find_whole_include(text := _read(path), path) or parse_recipe(text, path).get("fit")):
        return Project(load_recipe(), resolve_home())
    from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

    workspace = draft_with_fit(None, path)
    return Project(workspace.recipe, workspace.home, around_step=contextmanager(partial(_store, workspace)))


def _store(workspace: Workspace) -> Iterator[None]:
    """Store a recipe before a step, so that its fit stays the same when the images or the machine change."""
    workspace.keep_recipe()
    yield
