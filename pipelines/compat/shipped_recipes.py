"""Give a home from before release 0.5.0 the shipped recipes as it ran them, so an upgrade repeats no work.

A recipe that has changed much keeps its earlier file in `pipelines/recipes/`. Smaller changes are kept as
settings. docs/reference/upgrading.md#shipped-recipes-in-an-existing-home lists both kinds.
"""

from __future__ import annotations

import re
from operator import attrgetter
from pathlib import Path
from typing import Any

from nextscale.assets.home.history.layers import RecipeFile
from nextscale.infra.compat.moved_recipes import follow_recipe_move
from nextscale.infra.config import safe_yaml
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.merge import make_settings
from nextscale.jobs.ingest.sources.settings import _has_messages
from nextscale.pipelines.compat.earlier_defaults import KEPT

EARLIER_RECIPES = (
    *("ablation-backbone", "ablation-tokenizer", "cifar-10", "cifar-10-paper", "demo", "emoji"),
    *(
        "fashion-mnist",
        "fashion-mnist-fast",
        "finetune",
        "folder",
        "one-gpu",
        "one-node",
        "paper-7b",
        "photos",
    ),
    *("scenes", "scenes-crowded", "scenes-edits", "scenes-more", "scenes-moves", "scenes-refine"),
    "scenes-stories",
)
"""The recipes that release 0.4.0 shipped."""

_CHANGED_IN_PAPER = (
    "curation.t2i.across_drops",
    "curation.t2i.similar_across_drops",
    "curation.t2i.selection.min_similarity",
    "tokens.only_used",
)
"""The keys whose values in `paper-7b` changed in 0.2.0. A home keeps the values that it has stored."""

_WATERMARKED = {"one-node": ("t2i",), "paper-7b": ("t2i", "edit", "subject", "video", "understanding")}
"""The families whose watermark limit was 0.5 before 0.3.0."""


def read_earlier_recipe(folder: Path, name: str, stored: Recipe | None) -> RecipeFile:
    """Return the file of a shipped recipe in the edition that a home ran.

    Args:
        folder: the folder of the shipped recipes.
        name: one of `EARLIER_RECIPES`.
        stored: the home's stored recipe if it has that name. Without it, the edition is that of 0.4.0.
    """
    path = folder / "format-2" / f"{name}.yaml"
    # A recipe gets a file in `format-2/` before it changes in anything but its format.
    path = path if path.exists() else Path(follow_recipe_move(str(folder / f"{name}.yaml")))
    text = re.sub(r"(?m)^format: 3\b", "format: 2", path.read_text(encoding="utf-8"))
    kept = _find_kept_values(name, stored) if stored else {}
    older = folder / "format-1" / f"{name}.yaml" if stored and stored.format == 1 else None
    if stored and name == "paper-7b" and not _is_todays_paper(stored):
        older = folder / "0.1.1" / f"{name}.yaml"
    if older and older.exists():
        if fit := safe_yaml.construct(safe_yaml.compose(text)).get("fit"):
            kept["fit"] = safe_yaml.convert_unquoted(fit)
        path, text = older, older.read_text(encoding="utf-8")
    return RecipeFile(path=str(path), text=text, kept=make_settings(kept, KEPT))


def _find_kept_values(name: str, stored: Recipe) -> dict[str, Any]:
    """Return the values, by dotted key, that a shipped recipe had when the home began with it."""
    if name == "folder":
        return _find_kept_in_folder(stored)
    if name == "finetune":
        return _find_kept_in_finetune(stored)
    kept = {key: attrgetter(key)(stored) for key in _CHANGED_IN_PAPER if name == "paper-7b"}
    for family in _WATERMARKED.get(name, ()):
        score = getattr(getattr(stored.curation, family), "scores", {}).get("watermark")
        if score and score.max == 0.5:
            kept[f"curation.{family}.scores.watermark.max"] = 0.5
    return kept


def _find_kept_in_folder(stored: Recipe) -> dict[str, Any]:
    curation, kept = stored.curation, dict[str, Any]()
    # Before 0.2.0, `folder` had no section for videos; today's crops bars and has no classes.
    if stored.sources.video is not None and curation.video.classes and not curation.video.crop_bars:
        kept["curation.video"] = {}
    if curation.subject.min_similarity == 0.3:  # The current value, `auto`, gives another threshold.
        kept["curation.subject.min_similarity"] = 0.3
    return kept


def _find_kept_in_finetune(stored: Recipe) -> dict[str, Any]:
    kept: dict[str, Any] = {}
    if (stage := stored.stages.get("finetune")) is None:
        return kept
    if not stored.levels[stage.level].pad:  # Before 0.3.0, images were cropped.
        kept["fit.pad"] = False
    # Before 0.4.0, no family but edits joined the mixture of a run that named no captioned images.
    if getattr(stored.sources.t2i, "uri", "").endswith("/pictures"):
        idle = stored.sources.given().keys() & {"subject", "understanding", "video"} - stage.mixture.keys()
        kept |= {f"fit.sources.{family}": None for family in sorted(idle)}
    return kept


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
