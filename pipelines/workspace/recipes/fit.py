"""Load the recipe that a command uses: collect its layers, gather the facts, and resolve the two."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from nextscale.infra.notices import warn
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.recipes.anchoring import anchor_paths
from nextscale.pipelines.workspace.recipes.drafting import find_edited_file, record_layers, start_draft
from nextscale.pipelines.workspace.recipes.fit_messages import describe_fit, describe_mixture
from nextscale.pipelines.workspace.recipes.gathering import gather_facts
from nextscale.pipelines.workspace.recipes.plugin_trust import trust_named_plugins
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.resolving import Resolution, resolve
from nextscale.pipelines.workspace.recipes.setting_notes import describe_settings
from nextscale.pipelines.workspace.recipes.variants import with_checked_variants


def draft_with_fit(
    home: str | None,
    recipe: str | None,
    overrides: Sequence[str] | None = None,
    asked: str | None = None,
    has_gpu: bool | None = None,
    unset: Sequence[str] = (),
    explains: bool = False,
    gpus: int | None = None,
    is_preview: bool = False,
    follows_file: bool = False,
) -> Workspace:
    """Load a recipe with all its layers, without storing it. `start_draft` describes the other arguments.

    The home's stored fit is used, and a new home gets a new fit. If that fit is for a cluster that cannot be
    inspected, the workspace has a `fit_problem`, and refuses to store its recipe.

    Args:
        has_gpu: whether a new fit is for a machine with a GPU. By default, it is for the machines that
            will run the recipe.
        explains: whether to fill in the workspace's `notes`, which resolves the recipe once per override.
        gpus: the number of GPUs that a new fit is for, together with `has_gpu`.
        is_preview: whether the recipe is only shown, so that no server may be asked for weights.

    Raises:
        UserError: the recipe is invalid, or `--fit` conflicts with the recipe or with a setting.
    """
    if recipe is None and not (overrides or asked or unset):
        stored = resume(home)
        if not (follows_file and find_edited_file(stored.home, stored.find_layers())):
            return _reopen(stored)
    draft = start_draft(home, recipe, overrides or (), unset, asked, follows_file)
    resolution = resolve_draft(draft, has_gpu, gpus, is_preview)
    workspace = build_workspace(resolution)
    is_new = draft.is_named or asked or resolution.draft.fit != draft.fit
    notes = [*describe_mixture(resolution), *describe_settings(resolution)] if explains else []
    return replace(workspace, fit_note=describe_fit(resolution) if is_new else "", notes=tuple(notes))


def resolve_draft(
    draft: Draft, has_gpu: bool | None = None, gpus: int | None = None, is_preview: bool = False
) -> Resolution:
    """Gather a draft's facts, and resolve its recipe. Arguments and errors are as for `draft_with_fit`."""
    resolution = resolve(draft, gather_facts(draft, has_gpu, gpus, is_preview))
    return replace(resolution, recipe=anchor_paths(resolution.recipe, draft.home, draft.before))


def build_workspace(resolution: Resolution) -> Workspace:
    """Return a workspace with a resolved recipe, and with the layers that `keep_recipe` will store.

    Raises:
        UserError: a variant is not valid.
    """
    draft, machines = resolution.draft, resolution.facts.machines
    for notice in resolution.notices:
        warn(notice)
    recipe = with_checked_variants(resolution.recipe, draft.path, draft.home, draft.before)
    trust_named_plugins(draft, recipe)
    layers = record_layers(draft, recipe)
    fit = layers.current.fit if layers.current else None
    return Workspace(
        draft.home, recipe, fit, layers=layers, fit_problem=machines.problem if machines else None
    )


def _reopen(stored: Workspace) -> Workspace:
    """Return a home's stored recipe with its fit. It is not resolved again, so its base model may be gone."""
    layers, recipe = stored.find_layers(), anchor_paths(stored.recipe, stored.home, stored.recipe)
    recipe = with_checked_variants(recipe, stored.recipe_path, stored.home, stored.recipe)
    return Workspace(stored.home, recipe, layers.fit if layers else None)
