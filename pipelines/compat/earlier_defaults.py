"""Keep a home's own values for keys whose defaults changed before format 3, so an upgrade starts no work."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from nextscale.assets.compat.text_tokenizers import was_trained
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.merge import get_value, make_settings
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

KEPT = "kept from an earlier run"
"""The origin of a value that a home has in place of the one in a recipe's file."""


def keep_earlier_defaults(draft: Draft, recipe: Recipe) -> tuple[Draft, Recipe]:
    """Return a draft and its recipe with the older defaults that the home already uses.

    This covers the text tokenizer, and whether metrics and data cards are built. Values that the recipe sets
    explicitly are kept.

    Args:
        recipe: the recipe that the draft resolves to.
    """
    if not draft.is_named:
        return draft, recipe
    if not (values := _keep_text_tokenizer(draft, recipe) | _keep_reports_off(recipe, draft.stored)):
        return draft, recipe
    file = draft.layers.file
    kept = draft.with_layers(
        file=file.model_copy(update={"kept": [*file.kept, *make_settings(values, KEPT)]})
    )
    # A setting that replaces the whole section `model` would replace the kept text tokenizer too.
    late = {key: one for key, one in values.items() if any(key.startswith(f"{s.key}.") for s in draft.given)}
    kept = replace(kept, given=[*kept.given, *make_settings(late, KEPT)])
    return kept, kept.resolve()


def _keep_text_tokenizer(draft: Draft, recipe: Recipe) -> dict[str, Any]:
    """Return the setting of the built-in text tokenizer if the home has trained only with that tokenizer.

    Until 0.2.0, shipped recipes gave every pretrained model the built-in text tokenizer. A recipe that sets
    `model.text_tokenizer` keeps its value.
    """
    model, home = recipe.model, draft.home
    stated = [get_value(draft.merged.values, f"model.{key}") for key in ("pretrained", "text_tokenizer")]
    if model.pretrained is None or model.text_tokenizer != model.pretrained or stated[0] == stated[1]:
        return {}
    before = recipe.model_copy(update={"model": model.model_copy(update={"text_tokenizer": "builtin"})})
    is_kept = was_trained(home, before) and not was_trained(home, recipe)
    return {"model.text_tokenizer": "builtin"} if is_kept else {}


def _keep_reports_off(recipe: Recipe, stored: Workspace | None) -> dict[str, Any]:
    """Keep metrics and data cards off if the home ran this recipe without them, unless the recipe sets them.

    Otherwise an upgrade would add missing assets to a finished home.
    """
    if recipe.format >= 3 or stored is None or stored.recipe.name != recipe.name:
        return {}
    unset = [key for key in ("metrics", "data_cards") if key not in recipe.model_fields_set]
    return {key: value for key in unset if not (value := getattr(stored.recipe, key))}
