"""Resolve a draft with the fit that its home has, to see what a change of its settings would do."""

from __future__ import annotations

from dataclasses import replace

from nextscale.infra.errors import UserError
from nextscale.pipelines.workspace.recipes.anchoring import anchor_paths
from nextscale.pipelines.workspace.recipes.fit_finetune import adapt_to_sources_and_model
from nextscale.pipelines.workspace.recipes.gathering import read_inputs
from nextscale.pipelines.workspace.recipes.recipe_choice import choose_recipe
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.resolving import Resolution, validate


def preview_recipe(draft: Draft) -> Resolution | None:
    """Resolve a draft without choosing or changing a fit. Return None if its recipe is invalid."""
    try:
        facts = read_inputs(draft)
        found = validate(adapt_to_sources_and_model(choose_recipe(draft, facts), facts), facts)
        return replace(found, recipe=anchor_paths(found.recipe, draft.home, draft.before))
    except UserError:
        return None
