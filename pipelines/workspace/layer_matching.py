"""Find the layers that give a complete recipe, such as one from the home's history or one edited by hand."""

from __future__ import annotations

import re
from dataclasses import replace

from nextscale.assets.home.history.layers import Layers, RecipeFile
from nextscale.assets.home.history.recipes import CURRENT, recipe_bytes
from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import make_settings
from nextscale.pipelines.workspace.anchoring import find_anchors
from nextscale.pipelines.workspace.fit_finetune import adapt_to_sources_and_model, has_placeholder
from nextscale.pipelines.workspace.recipe_changes import list_changes
from nextscale.pipelines.workspace.recipe_draft import Draft

_CAUSES = re.compile(r"sources\..*|model\.pretrained|stages\.[^.]+\.lora")
"""The keys from which many values are derived. They are matched first, so those values need no setting."""

_MAX_ROUNDS = 5
"""The limit on rounds of adding settings. A setting can change derived values, which need another round."""


def match_recipe(draft: Draft, recipe: Recipe, origin: str) -> Draft:
    """Add settings with the given origin to a draft's layers until they give `recipe`.

    If that is impossible, for example because the base model was deleted, the recipe becomes the only layer.
    """
    try:
        matched = _add_settings(draft, recipe, origin)
    except UserError:
        matched = None
    matched = matched or replace(draft, layers=freeze_recipe(draft.home, recipe))
    return replace(matched, anchors=find_anchors(matched.merged.values, recipe))


def _add_settings(draft: Draft, recipe: Recipe, origin: str) -> Draft | None:
    for number in range(_MAX_ROUNDS):
        draft = adapt_to_sources_and_model(draft)
        if not (changes := list_changes(draft.resolve(), recipe)):
            return draft
        if number == 0 and (draft.fit_section.recommendations or draft.fit_section.sources):
            changes = {key: value for key, value in changes.items() if _CAUSES.fullmatch(key)}
            if "sources.t2i" in changes and has_placeholder(recipe):
                changes["sources.t2i"] = None
        draft = replace(draft, layers=draft.layers.with_settings(make_settings(changes, origin)))
    return None


def freeze_recipe(home: str, recipe: Recipe) -> Layers:
    """Return layers whose file is a complete recipe, as a home stores it."""
    return Layers(file=RecipeFile(path=storage.join(home, CURRENT), text=recipe_bytes(recipe).decode()))
