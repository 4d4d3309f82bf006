"""Find the layers that give a complete recipe, such as one from the home's history or one edited by hand."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace
from typing import Any

from nextscale.assets.home.history.layers import freeze_recipe
from nextscale.infra.errors import UserError
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.merge import is_within, make_settings
from nextscale.pipelines.workspace.recipes.anchoring import find_anchors
from nextscale.pipelines.workspace.recipes.fit_finetune import adapt_to_sources_and_model, has_placeholder
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes
from nextscale.pipelines.workspace.recipes.recipe_choice import follow_settings
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

_CAUSES = re.compile(r"sources\..*|model\.pretrained|stages\.[^.]+\.(lora|tokens|epochs)")
"""The keys from which many values are derived. They are matched first, so those values need no setting."""

_MAX_ROUNDS = 6
"""The limit on rounds of adding settings. A setting can change derived values, which need another round."""


def match_recipe(draft: Draft, recipe: Recipe, origin: str) -> Draft:
    """Add settings with the given origin to a draft's layers until they give `recipe`.

    If that is impossible, for example because the base model was deleted, the recipe becomes the only layer.
    """
    matched = None
    # The causes alone can make an invalid recipe, such as a mixture without its source.
    for causes_first in (True, False):
        with suppress(UserError):
            matched = matched or _add_settings(draft, recipe, origin, causes_first)
    matched = matched or replace(draft, layers=freeze_recipe(draft.home, recipe))
    return replace(matched, anchors=find_anchors(matched.merged.values, recipe))


def _add_settings(draft: Draft, recipe: Recipe, origin: str, causes_first: bool) -> Draft | None:
    """Return a draft that gives `recipe`, or None if the rounds do not suffice.

    With `causes_first`, the first round only takes back the settings of values that differ, and the second
    sets only the keys from which other values are derived. This needs the fewest settings.
    """
    for number in range(0 if causes_first else 2, _MAX_ROUNDS):
        draft = adapt_to_sources_and_model(follow_settings(draft))
        if not (changes := list_changes(draft.resolve(), recipe)):
            return draft
        if number == 0:
            kept = [
                one for one in draft.layers.settings if not any(is_within(one.key, key) for key in changes)
            ]
            draft = draft.with_layers(settings=kept)
            continue
        if number == 1:
            changes = _select_causes(draft, recipe, changes)
        draft = replace(draft, layers=draft.layers.with_settings(make_settings(changes, origin)))
    return None


def _select_causes(draft: Draft, recipe: Recipe, changes: dict[str, Any]) -> dict[str, Any]:
    section = draft.fit_section
    assumed = {*section.assumes, *(key for rule in section.rules.values() for key in rule.assumes)}
    assumed |= set(draft.layers.choice.section.assumes if draft.layers.choice else ())
    causes = {key: value for key, value in changes.items() if key in assumed or _CAUSES.fullmatch(key)}
    if "sources.t2i" in causes and section.sources and has_placeholder(recipe):
        causes["sources.t2i"] = None
    # One changed assumption can leave out a rule that sets another assumed key, which then needs no setting.
    first = next((key for key in ("model.pretrained", *section.assumes) if key in causes), None)
    return {key: value for key, value in causes.items() if first in (None, key) or key not in assumed}
