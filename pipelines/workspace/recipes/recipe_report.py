"""Explain a recipe for `nextscale recipe`, `Project.recipe` and the Recipe page, which all show the same."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from nextscale.assets.home.forgotten import merge_forgotten
from nextscale.assets.home.history.layers import Layers
from nextscale.infra.config.settings import resolve_home
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.recipe.merge import Setting, drop_replaced
from nextscale.pipelines.workspace.home import Workspace, was_begun
from nextscale.pipelines.workspace.recipes.drafting import (
    list_shipped_files,
    read_recipe_file,
    start_draft,
)
from nextscale.pipelines.workspace.recipes.fit import build_workspace, resolve_draft
from nextscale.pipelines.workspace.recipes.fit_messages import describe_fit
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.recipe_values import RecipeValue, format_short_recipe, list_values
from nextscale.pipelines.workspace.recipes.setting_notes import describe_settings

_HEADER = (
    "# Written by `nextscale recipe`. It has the values of the fit, and so is the same on every machine.\n"
)


@dataclass(frozen=True)
class RecipeReport:
    """The values of a recipe with their origins, and what a run would say about them."""

    workspace: Workspace
    values: list[RecipeValue]
    notes: list[str]
    settings: list[Setting]
    """The user's settings, oldest first."""


def explain_recipe(
    home: str | None,
    recipe: str | None = None,
    overrides: Sequence[str] = (),
    asked: str | None = None,
    unset: Sequence[str] = (),
    key: str | None = None,
) -> RecipeReport:
    """Resolve a recipe as a run would, without storing it, and list its values.

    `draft_with_fit` describes the arguments, and `list_values` describes `key`.

    Raises:
        UserError: there is no recipe, the recipe is invalid, or it has no such key.
    """
    if recipe is None and not was_begun(home):
        fix = "Name a recipe, such as: nextscale recipe --recipe photos"
        raise UserError("nothing has been run in this home yet", resolve_home(home), fix)
    started = start_draft(home, recipe, overrides, unset, asked, follows_file=True)
    resolution = resolve_draft(started, is_preview=True)
    workspace, draft = build_workspace(resolution), resolution.draft
    notes = [
        *describe_fit(resolution).splitlines(),
        *describe_settings(resolution),
        *_describe_edition(draft),
    ]
    notes += [f"warning: {workspace.fit_problem}"] * bool(workspace.fit_problem)
    return RecipeReport(workspace, list_values(resolution, key), notes, drop_replaced(draft.settings))


def _describe_edition(draft: Draft) -> list[str]:
    """Return a note if the home keeps a shipped recipe whose values have changed since, else nothing."""
    text, installed = draft.layers.file.text, list_shipped_files().get(Path(draft.layers.file.path).stem)
    if installed is None or all(one.text != text for one in draft.known.shipped.values()):
        return []
    today = Draft(draft.home, Layers(file=read_recipe_file(str(installed))))
    if today.written | {"format": None} == draft.written | {"format": None}:
        return []
    return [f"this home keeps {installed.name} as it first ran it. For today's, run a copy of {installed}"]


def format_recipe_file(workspace: Workspace) -> str:
    """Return the text of a short recipe that gives the same fingerprints in a new home.

    The home's forgotten records are listed too, so that a new home does not train on them again.
    """
    return _HEADER + format_short_recipe(merge_forgotten(workspace.recipe, workspace.home), workspace.home)


def write_short_recipe(workspace: Workspace, path: Path) -> None:
    """Write `format_recipe_file` to a file.

    Raises:
        UserError: the path exists with another content, or the recipe was fitted for an unknown cluster.
    """
    workspace.require_final_fit()
    data = format_recipe_file(workspace).encode()
    if path.exists() and not (path.is_file() and path.read_bytes() == data):
        raise UserError("exists already", str(path), "Choose another name, or remove it")
    storage.publish_bytes(storage.absolute(str(path)), data)
