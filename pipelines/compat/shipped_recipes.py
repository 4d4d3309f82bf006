"""Keep the meaning that a shipped recipe had when a home first used it, so that an upgrade repeats no work.

A recipe that has changed much keeps its earlier file in `pipelines/recipes/`. Smaller changes are undone by
overrides. docs/upgrading.md#shipped-recipes-in-an-existing-home lists both kinds.
"""

from __future__ import annotations

import json
from operator import attrgetter
from pathlib import Path

from nextscale.jobs.recipe import Recipe
from nextscale.jobs.sources.settings import _has_messages
from nextscale.pipelines.workspace.home import Workspace

_CHANGED_IN_PAPER = (
    "curation.t2i.across_drops",
    "curation.t2i.similar_across_drops",
    "curation.t2i.selection.min_similarity",
    "tokens.only_used",
)
"""The keys whose values in `paper-7b` changed in 0.2.0. A home keeps the values that it has stored."""

_WATERMARKED = {"one-node": ("t2i",), "paper-7b": ("t2i", "edit", "subject", "video", "understanding")}
"""The families whose watermark limit was 0.5 before 0.3.0."""


def select_recipe_file(folder: Path, name: str, stored: Workspace | None) -> Path:
    """Return the file of a shipped recipe: the current one, unless the home began with an earlier edition.

    Args:
        folder: the folder of the shipped recipes.
        name: the name of a shipped recipe.
        stored: the home with its stored recipe, or None for a new home.
    """
    if stored and stored.recipe.name == name:
        earlier = folder / f"format-{stored.recipe.format}" / f"{name}.yaml"
        if earlier.exists():
            return earlier
        if name == "paper-7b" and not _is_todays_paper(stored.recipe):
            return folder / "0.1.1" / f"{name}.yaml"
    return folder / f"{name}.yaml"


def undo_recipe_changes(name: str, stored: Workspace | None) -> list[str]:
    """Return overrides that undo the changes to a shipped recipe's file since the home began with it."""
    if stored is None or stored.recipe.name != name:
        return []
    if name == "folder":
        return _undo_folder_changes(stored.recipe)
    keys = _CHANGED_IN_PAPER if name == "paper-7b" else ()
    overrides = [f"{key}={json.dumps(attrgetter(key)(stored.recipe))}" for key in keys]
    for family in _WATERMARKED.get(name, ()):
        score = getattr(getattr(stored.recipe.curation, family), "scores", {}).get("watermark")
        if score and score.max == 0.5:
            overrides.append(f"curation.{family}.scores.watermark.max=0.5")
    return overrides


def _undo_folder_changes(stored: Recipe) -> list[str]:
    curation, overrides = stored.curation, []
    # Before 0.2.0, `folder` had no section for videos; today's crops bars and has no classes.
    if stored.sources.video is not None and curation.video.classes and not curation.video.crop_bars:
        overrides.append("curation.video={}")
    if curation.subject.min_similarity == 0.3:  # The current value, `auto`, gives another threshold.
        overrides.append("curation.subject.min_similarity=0.3")
    return overrides


def _is_todays_paper(recipe: Recipe) -> bool:
    """Return whether a recipe uses a feature of the current `paper-7b` that did not exist before 0.2.0."""
    t2i = recipe.curation.t2i
    return (
        _has_messages(recipe.sources.text)
        or t2i.topics._has_subtopics
        # A home with safety filters must never fall back to a recipe without them.
        or recipe.curation.redact is not None
        or any(score._is_builtin for score in t2i.scores.values())
    )
