"""Derive the layers that follow a recipe's sources and its base model, as its `fit` section asks.

Unlike the image size, these are derived again whenever the user's settings change.
"""

from __future__ import annotations

import math
import os
from dataclasses import replace
from typing import Any

from nextscale.assets.home.history.layers import Layers, Recommendations
from nextscale.infra.families import DEFAULT_WEIGHTS, SOURCE_SPECS, SPECS
from nextscale.infra.files import storage
from nextscale.jobs.common.fingerprints.shipped_models import find_shipped
from nextscale.jobs.common.models.finetune_defaults import read_finetune_settings
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.fit_section import FittedSource
from nextscale.jobs.common.recipe.merge import flatten, get_value, is_same_value, is_within
from nextscale.jobs.ingest.sources.settings import Sources
from nextscale.pipelines.workspace.recipes.fit_mixture import mix_sources
from nextscale.pipelines.workspace.recipes.recipe_changes import to_json
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

_STAGE = "finetune"
"""The stage for which a model's `finetune.json` recommends settings."""

_LOCATION_KEYS = ("kind", "uri", "parts", "target")
"""The keys of a source that say which data it is."""

_PLACEHOLDER = {"kind": "mix", "parts": {"placeholder": {"kind": "scenes", "count": 16}}}
"""The `t2i` source that `fit.sources` gives a recipe without captioned images. It is not trained on."""


def adapt_to_sources_and_model(draft: Draft) -> Draft:
    """Return a draft with the base model's recommendations, and the fit's values for its sources and levels.

    Raises:
        UserError: the recipe is invalid, or the model's recommendations cannot be read.
    """
    section, bare = draft.fit_section, draft
    if draft.layers.adaptations or draft.layers.recommendations:
        bare = draft.with_layers(adaptations={}, recommendations=None)
    if not (section.sources or section.mixture or section.recommendations or section.pad):
        return bare
    earlier = draft.known.current if draft.is_named else draft.layers
    adaptations = mix_sources(bare) if section.mixture else _join_sources(bare, earlier)
    adapted = bare.with_layers(adaptations=adaptations)
    if not (section.pad or section.recommendations):  # The recipe may be valid only once it has its fit.
        return adapted
    recipe = adapted.without_min_workers().resolve()
    padding = {f"levels.{stage.level}.pad": True for stage in recipe.stages.values() if section.pad}
    recommendations = _find_recommendations(draft, recipe) if section.recommendations else None
    if recommendations and "replay.share" in recommendations.values:
        adaptations |= _keep_replay(adapted, recipe)
    return adapted.with_layers(adaptations=adaptations | padding, recommendations=recommendations)


def has_placeholder(recipe: Recipe) -> bool:
    """Return whether a recipe's `t2i` source is only the placeholder, and not data of the user."""
    return recipe.sources.t2i == Sources.model_validate({"t2i": _PLACEHOLDER}).t2i


def _find_recommendations(draft: Draft, recipe: Recipe) -> Recommendations | None:
    """Return the settings that a recipe's base model recommends, or None if the recipe fine-tunes none.

    The home's copy is used if it has one, so that an upgrade of a shipped model changes nothing. Only naming
    the recipe reads the file of the user's own model again.
    """
    if _STAGE not in recipe.stages or not (model := recipe.model.pretrained):
        return None
    has_lora, current = bool(recipe.stages[_STAGE].lora), draft.known.current
    earlier = current.recommendations if current and find_shipped(model) else None
    for kept in (draft.layers.recommendations, earlier):
        if kept and (kept.model, kept.has_lora) == (model, has_lora):
            return kept
    values, key = dict(read_finetune_settings(model, has_lora)), f"stages.{_STAGE}"
    readings, steps = recipe.stages[_STAGE].readings, str(values.get(f"{key}.steps"))
    # The model's steps suit a few images, so a large dataset may take more.
    if readings and steps.isdecimal() and 0 < int(steps) <= (readings.max_steps or math.inf):
        values[f"{key}.readings.min_steps"] = values.pop(f"{key}.steps")
    return Recommendations(model=model, has_lora=has_lora, values=values)


def _keep_replay(draft: Draft, recipe: Recipe) -> dict[str, Any]:
    """Return the recipe's own `replay.share` if the user asks for replay by changing its other keys."""
    earlier, new = (
        [one for one in settings if not is_within(one.key, "replay")]
        for settings in (draft.layers.settings, draft.given)
    )
    if recipe.replay is None or (earlier, new) == (draft.layers.settings, list(draft.given)):
        return {}
    plain = replace(draft.with_layers(settings=earlier), given=new).without_min_workers().resolve().replay
    if plain is None or (plain.images, plain.prompts) == (recipe.replay.images, recipe.replay.prompts):
        return {}
    return {"replay.share": plain.share}


def _join_sources(draft: Draft, earlier: Layers | None) -> dict[str, Any]:
    """Return the settings that train on the families of `fit.sources` whose sources are set."""
    values, stages = draft.unfitted.values, draft.written.get("stages")
    joining = dict(draft.fit_section.sources)
    for family in (one for one in DEFAULT_WEIGHTS if joining and SPECS[one].joins_finetuning):
        joining.setdefault(family, FittedSource())
    rules = {
        family: rule
        for family, rule in joining.items()
        if rule and isinstance(get_value(values, f"sources.{family}"), dict)
    }
    has_images = bool(rules) and _has_images(draft, earlier)
    if not (
        rules := {family: rule for family, rule in rules.items() if rule.beside_images or not has_images}
    ):
        return {}
    settings: dict[str, Any] = {f"curation.{family}": rule.curation for family, rule in rules.items()}
    for stage in stages if isinstance(stages, dict) else ():
        settings[f"stages.{stage}.mixture"] = dict.fromkeys(["t2i"] * has_images + list(rules), 1)
        settings[f"stages.{stage}.packing.repeat_scarce"] = True
    for family in (
        one for one in rules if get_value(values, f"sources.{one}.columns.subject") and SPECS[one].pair_stage
    ):
        # The table says that its images show one subject, however different the scenes around it are.
        settings[f"curation.{family}.min_similarity"] = -1
    if has_images:
        return settings
    settings |= {"sources.t2i": _PLACEHOLDER, "evaluation.stages": [], "metrics": None}
    first, *others = rules
    edits, is_edit = get_value(values, f"sources.{first}"), SOURCE_SPECS[first].record_kind == "edit"
    if is_edit and not others and edits.get("uri") and edits.get("kind") != "table":
        # These edits are image files, so the tokenizer's evaluation can show how well it reconstructs them.
        settings["sources.t2i"] = {"uri": str(edits["uri"]), "caption_key": ""}
        settings["curation.t2i.captions.fallback"] = "an image of an edit"
    else:
        settings["data_cards"] = True  # The default is false if the `t2i` source is synthetic.
    return settings


def _has_images(draft: Draft, earlier: Layers | None) -> bool:
    """Return whether the recipe has captioned images: the user's, or else those that its file names.

    Args:
        earlier: the layers of the home's recipe. If the fit has provided their `t2i` source, a setting that
            only repeats a value of that source names no images.
    """
    if get_value(draft.unfitted.values, "sources.t2i") is None:
        return False
    was_provided = earlier is not None and "sources.t2i" in earlier.adaptations
    provided = to_json(draft.stored.recipe) if draft.stored and was_provided else {}
    for setting in (*draft.layers.settings, *draft.given):
        for key, value in flatten(setting.value, setting.key):
            is_location = any(is_within(key, f"sources.t2i.{name}") for name in _LOCATION_KEYS)
            if is_location and not is_same_value(value, get_value(provided, key)):
                return True
    uri = get_value(draft.written, "sources.t2i.uri")
    # The file's relative path may have meant another working directory.
    if not draft.is_named and (was_provided or any(one.written == uri for one in draft.anchors)):
        return not was_provided
    return not isinstance(uri, str) or storage.is_remote(uri) or os.path.isdir(os.path.expanduser(uri))
