"""Read a recipe's file as it is written, for code that has no home or that must not choose a fit."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from nextscale.assets.home.history.layers import Layers
from nextscale.assets.home.home_file import HomeFile
from nextscale.infra.notices import warn
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import Setting
from nextscale.pipelines.workspace.recipes.base_models import read_base_models
from nextscale.pipelines.workspace.recipes.drafting import (
    SHIPPED,
    open_choice,
    read_installed,
    read_recipe_file,
)
from nextscale.pipelines.workspace.recipes.facts import Facts
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.resolving import validate


def read_recipe(
    path: str, overrides: Sequence[str] | None = None, home_file: HomeFile | None = None
) -> Recipe:
    """Read and validate a recipe's file, without its fit. Its paths stay as they are written.

    A file with `fit.choose` stands for the recipe that trains from scratch.

    Args:
        overrides: `dotted.key=value` settings that override the file.
        home_file: the file of a home whose defaults apply. By default, those of the code apply.

    Raises:
        UserError: the file cannot be read, is invalid, or is from a newer release. The message names the
            line.
    """
    is_shipped = Path(path).resolve().is_relative_to(SHIPPED.resolve())
    file = read_installed(path) if is_shipped else read_recipe_file(path)
    draft = Draft("", Layers(file=file), [Setting.parse(one) for one in overrides or ()])
    draft = open_choice(replace(draft, home_file=home_file or draft.home_file))
    resolution = validate(draft, Facts(read_base_models(draft.merged, None)))
    for notice in resolution.notices:
        warn(notice)
    return resolution.recipe
