"""Keep a home's own values for keys whose defaults have changed, so that an upgrade starts no new work."""

from __future__ import annotations

from nextscale.assets.compat.text_tokenizers import was_trained
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.home import Workspace


def keep_earlier_defaults(recipe: Recipe, home: str, stored: Workspace | None) -> Recipe:
    """Return the recipe with older defaults that the home already uses, so an upgrade starts no new work.

    This covers the text tokenizer, and whether metrics and data cards are built. Values that the recipe sets
    explicitly are kept.

    Args:
        recipe: the recipe as it was read, with the user's overrides.
        home: a folder or `s3://bucket/prefix`.
        stored: the home with its stored recipe, or None for a new home.
    """
    return _keep_reports_off(_keep_text_tokenizer(recipe, home), stored)


def _keep_text_tokenizer(recipe: Recipe, home: str) -> Recipe:
    """Return the recipe with the built-in text tokenizer if the home has trained only with that tokenizer.

    Until 0.2.0, shipped recipes gave every pretrained model the built-in text tokenizer. A recipe that sets
    `model.text_tokenizer` is returned unchanged.
    """
    model = recipe.model
    if model.pretrained is None or "text_tokenizer" in model.model_fields_set:
        return recipe
    before = recipe.model_copy(update={"model": model.model_copy(update={"text_tokenizer": "builtin"})})
    return before if was_trained(home, before) and not was_trained(home, recipe) else recipe


def _keep_reports_off(recipe: Recipe, stored: Workspace | None) -> Recipe:
    """Keep metrics and data cards off if the home ran this recipe without them, unless the recipe sets them.

    Otherwise an upgrade would add missing assets to a finished home.
    """
    if stored is None or stored.recipe.name != recipe.name:
        return recipe
    before = {key: getattr(stored.recipe, key) for key in {"metrics", "data_cards"} - recipe.model_fields_set}
    return recipe.model_copy(update={key: value for key, value in before.items() if not value})
