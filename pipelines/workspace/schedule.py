"""Keep the time of a home's nightly schedule when the home gets another recipe.

Dagster leaves the schedule switched on under the new recipe, so the schedule must not lose its time.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from nextscale.pipelines.workspace.home import Workspace, _find_stored
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit


def draft_with_schedule(home: str, recipe: str | None, overrides: Sequence[str], **options: Any) -> Workspace:
    """Resolve a recipe as `draft_with_fit` does, with the home's `nightly` unless the recipe has its own."""
    workspace = draft_with_fit(home, recipe, overrides, **options)
    if recipe is None or "nightly" in workspace.recipe.model_fields_set or not (stored := _find_stored(home)):
        return workspace
    kept = stored.recipe.nightly.model_dump(exclude_defaults=True)
    settings = [f"nightly.{key}={json.dumps(value)}" for key, value in kept.items()]
    return draft_with_fit(home, recipe, [*overrides, *settings], **options) if kept else workspace
