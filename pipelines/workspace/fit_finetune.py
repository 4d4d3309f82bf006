"""Suit the recipe `finetune` to its model and its sources, with overrides that go before the user's."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any

from nextscale.infra.yaml_model import _split, _value
from nextscale.jobs.curate.edit.settings import even_target
from nextscale.jobs.fingerprints.shipped_models import find_shipped
from nextscale.jobs.recipe import Recipe

FINETUNE = "finetune"

_FROM_FLOWERS: dict[str, Any] = {
    # The codes of a scale are sampled independently, so a model that has memorised a few images mixes them.
    # From inputs that are this wrong, it learns to find its way back to one.
    "tokens.views": {"count": 64, "crop": 1, "flip": False},
    "tokens.self_correction.share": 0.25,
    "tokens.self_correction.top_k": 256,
    "curation.t2i.captions.fallback": "{folder} photo",
    "replay.share": 0,  # so small a model has no room for both
    "stages.finetune.steps": 700,
    "stages.finetune.caption_dropout": 0,
    "evaluation.sampling.guidance": 1,
    "evaluation.sampling.final_guidance": 1,
    "evaluation.sampling.final_temperature": 0.1,
}
_OF_ALL_WEIGHTS = {"stages.finetune.optimizer": "muon", "stages.finetune.learning_rate": 1e-2}

_WITH_EDITS: dict[str, Any] = {
    # As with images, the user has chosen these, so only broken ones are rejected.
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
    """The recipe's own values suit the models of shapes; these suit `flowers`."""
    if recipe.model.pretrained != "flowers" or not find_shipped("flowers") or FINETUNE not in recipe.stages:
        return {}
    return _FROM_FLOWERS | ({} if recipe.stages[FINETUNE].lora else _OF_ALL_WEIGHTS)


def for_sources(overrides: Sequence[str], stored: Recipe | None) -> dict[str, Any]:
    """Train on edits if some are given. `stored` is the home's recipe, if the overrides apply to that."""
    given: dict[str, Any] = {key: _value(text) for key, text in map(_split, overrides)}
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
    """Pad images with a plain background, unless the home has cropped them at this level so far."""
    if FINETUNE not in recipe.stages:
        return {}
    name = recipe.stages[FINETUNE].level
    if stored and stored.name == FINETUNE and name in stored.levels and not stored.levels[name].pad:
        return {}
    return {f"levels.{name}": recipe.levels[name].model_dump(mode="json") | {"pad": True}}
