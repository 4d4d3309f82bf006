"""Adapt the recipe `finetune` to its model and sources, with overrides that precede the user's own."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any

from nextscale.infra.yaml_model import _parse_override_value, _split
from nextscale.jobs.curate.edit.settings import even_target
from nextscale.jobs.models.finetune_defaults import read_finetune_settings
from nextscale.jobs.recipe import Recipe

FINETUNE = "finetune"

_WITH_EDITS: dict[str, Any] = {
    # The user has chosen these edits, so only broken edits are rejected.
    "curation.edit": {
        "target": even_target() | {"other": 1},
        "met": 0,
        "max_changed": 1,
        "max_bad": 1,
        "filters": {"min_side": 32, "max_size_difference": None},
    },
    "stages.finetune.mixture": {"t2i": 1, "edit": 1},
    "stages.finetune.packing.repeat_scarce": True,
}


def for_model(recipe: Recipe) -> dict[str, Any]:
    """Return the settings that the pretrained model's own files recommend for fine-tuning it, if any."""
    if FINETUNE not in recipe.stages or not recipe.model.pretrained:
        return {}
    return read_finetune_settings(recipe.model.pretrained, has_lora=bool(recipe.stages[FINETUNE].lora))


def for_sources(overrides: Sequence[str], stored: Recipe | None) -> dict[str, Any]:
    """Return the settings that add edits to the training, if the overrides name a new source of edits.

    Args:
        stored: the home's recipe if the overrides apply to it, or None if they apply to the shipped file.
    """
    given: dict[str, Any] = {key: _parse_override_value(text) for key, text in map(_split, overrides)}
    edit = given.get("sources.edit") or {"uri": given.get("sources.edit.uri")}
    uri = edit.get("uri") if isinstance(edit, dict) else None
    if (stored and stored.sources.edit) or not (uri or given.get("sources.edit")):
        return {}
    has_images = any(key.startswith("sources.t2i") and value is not None for key, value in given.items())
    if has_images or stored or not uri or (os.path.isdir("pictures") and "sources.t2i" not in given):
        return _WITH_EDITS
    # Every recipe has a source of images. Here it only shows how well the tokenizer reconstructs the edits.
    return _WITH_EDITS | {
        "sources.t2i": {"uri": str(uri), "caption_key": ""},
        "curation.t2i.captions.fallback": "an image of an edit",
        "stages.finetune.mixture": {"edit": 1},
        "evaluation.stages": [],
        "metrics": None,
    }


def padded(recipe: Recipe, stored: Recipe | None) -> dict[str, Any]:
    """Return the override that makes fine-tuning pad, not crop, images that have a plain background.

    The result is empty if the home has already run `finetune` with cropping, or if the recipe has no such
    stage.
    """
    if FINETUNE not in recipe.stages:
        return {}
    name = recipe.stages[FINETUNE].level
    if stored and stored.name == FINETUNE and name in stored.levels and not stored.levels[name].pad:
        return {}
    return {f"levels.{name}": recipe.levels[name].model_dump(mode="json") | {"pad": True}}
