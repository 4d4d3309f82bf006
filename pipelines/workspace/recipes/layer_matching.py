"""Find the layers that give a complete recipe, such as one from the home's history or one edited by hand."""

from __future__ import annotations

from dataclasses import replace

from nextscale.assets.home.history.layers import freeze_recipe
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import is_within, make_settings
from nextscale.pipelines.workspace.recipes.anchoring import find_anchors
from nextscale.pipelines.workspace.recipes.previews import preview_recipe
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

_MAX_ROUNDS = 4
"""The limit on rounds of adding settings. A setting can change derived values, which need another round."""


def match_recipe(draft: Draft, recipe: Recipe, origin: str) -> Draft:
    """Return a draft that gives `recipe`, with as few new settings of the given origin as possible.

    If no settings give it, for example because the base model was deleted, it becomes the only layer.
    """
    matched = _add_settings(draft, recipe, origin) or replace(draft, layers=freeze_recipe(draft.home, recipe))
    return replace(matched, anchors=find_anchors(matched.merged.values, recipe))


def _add_settings(draft: Draft, recipe: Recipe, origin: str) -> Draft | None:
    old = draft.layers.settings
    for _ in range(_MAX_ROUNDS):
        if (found := preview_recipe(draft)) is None:
            return None
        if not (changes := list_changes(found.recipe, recipe)):
            break
        kept = [one for one in draft.layers.settings if not any(is_within(one.key, key) for key in changes)]
        draft = found.draft.with_layers(settings=[*kept, *make_settings(changes, origin)])
    else:
        return None
    # Most of the new settings follow from a few, such as `model.pretrained`.
    for setting in [one for one in draft.layers.settings if one not in old]:
        others = [one for one in found.draft.layers.settings if one != setting]
        without = preview_recipe(found.draft.with_layers(settings=others))
        found = without if without and not list_changes(without.recipe, recipe) else found
    return found.draft
