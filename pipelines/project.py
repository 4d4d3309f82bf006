"""Load the project whose recipe and home are set in the environment."""

from __future__ import annotations

import os
from pathlib import Path

from nextscale.assets.home.project import Project
from nextscale.infra.settings import RECIPE_VARIABLE, resolve_home
from nextscale.infra.yaml_model import load_yaml_model
from nextscale.jobs.recipe import Recipe

DEMO_RECIPE = str(Path(__file__).parent / "recipes" / "demo.yaml")


def load_recipe(path: str | None = None, overrides: list[str] | None = None) -> Recipe:
    """Load a recipe: the given file, else NEXTSCALE_RECIPE, else the shipped demo.

    Raises:
        UserError: the file cannot be read or is invalid; the message names the file and line.
    """
    chosen = path or os.environ.get(RECIPE_VARIABLE) or DEMO_RECIPE
    return load_yaml_model(Recipe, chosen, overrides)


def project_from_environment() -> Project:
    """Load the project of NEXTSCALE_HOME and NEXTSCALE_RECIPE."""
    return Project(load_recipe(), resolve_home())
