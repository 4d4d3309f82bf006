"""Derive the layers that follow a recipe's sources and its base model, as its `fit` section asks.

Unlike the image size, these are derived again whenever the user's settings change.
"""

from __future__ import annotations

from typing import Any

from nextscale.assets.home.history.layers import Layers
from nextscale.infra.config.safe_yaml import convert_unquoted
from nextscale.infra.families import DEFAULT_WEIGHTS, SOURCE_SPECS, SPECS
from nextscale.jobs.ingest.sources.settings import Sources
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.defaults import find_default
from nextscale.jobs.recipe.exported_model import PRETRAINED, ExportedModel
from nextscale.jobs.recipe.fit_section import FittedSource
from nextscale.jobs.recipe.merge import flatten, get_value, is_same_value, is_within
from nextscale.pipelines.workspace.recipes.facts import Facts
from nextscale.pipelines.workspace.recipes.fit_mixture import mix_sources
from nextscale.pipelines.workspace.recipes.recipe_changes import to_json
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.validation import derive_values, list_stages

_LOCATION_KEYS = ("kind", "uri", "parts", "target")
"""The keys of a source that say which data it is."""

_PLACEHOLDER = {"kind": "mix", "parts": {"placeholder": {"kind": "scenes", "count": 16}}}
"""The `t2i` source that `fit.sources` gives a recipe without captioned images. It is not trained on."""


def adapt_to_sources_and_model(draft: Draft, facts: Facts) -> Draft:
    """Return a draft with the base model's recommendations, and the fit's values for its sources and levels.

    Raises:
        UserError: the recipe needs the settings of a base model that cannot be read.
    """
    section, earlier = draft.fit_section, draft.known.current if draft.is_named else draft.layers
    bare = draft.with_layers(adaptations={}, recommendations=None)
    adaptations = mix_sources(bare, facts) if section.mixture else _join_sources(bare, earlier, facts)
    if facts.recommendations and "replay.share" in facts.recommendations.values:
        adaptations |= _keep_replay(bare, facts)
    if section.pad:
        values = derive_values(bare.apply_anchors(bare.merged), facts.base_models)
        levels = (one.get("level") for one in list_stages(values).values())
        adaptations |= {f"levels.{one}.pad": True for one in levels if get_value(values, f"levels.{one}")}
    return bare.with_layers(adaptations=adaptations, recommendations=facts.recommendations)


def has_placeholder(recipe: Recipe) -> bool:
    """Return whether a recipe's `t2i` source is only the placeholder, and not data of the user."""
    return recipe.sources.t2i == Sources.model_validate({"t2i": _PLACEHOLDER}).t2i


def _keep_replay(draft: Draft, facts: Facts) -> dict[str, Any]:
    """Return the recipe's own `replay.share` if the user asks for replay by changing its other keys."""
    merged = draft.apply_anchors(draft.unfitted)
    model = facts.base_models.get(get_value(merged.values, PRETRAINED))
    plain = {
        name: get_value(merged.below_user, f"replay.{name}", find_default({}, f"replay.{name}"))
        for name in ("share", "images", "prompts")
    }
    plain["prompts"] = plain["prompts"] or (model.prompts if isinstance(model, ExportedModel) else None)
    own = {name: get_value(merged.values, f"replay.{name}") for name in ("images", "prompts")}
    is_changed = any(one is not None and not is_same_value(one, plain[name]) for name, one in own.items())
    return {"replay.share": convert_unquoted(plain["share"])} if is_changed else {}


def _join_sources(draft: Draft, earlier: Layers | None, facts: Facts) -> dict[str, Any]:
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
    has_images = bool(rules) and _has_images(draft, earlier, facts)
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


def _has_images(draft: Draft, earlier: Layers | None, facts: Facts) -> bool:
    """Return whether the recipe has captioned images: the user's, or else those that its file names.

    Args:
        earlier: the layers of the home's recipe. If the fit has provided their `t2i` source, a setting that
            only repeats a value of that source names no images.
    """
    if get_value(draft.unfitted.values, "sources.t2i") is None:
        return False
    was_provided = earlier is not None and "sources.t2i" in earlier.adaptations
    provided = to_json(draft.before) if draft.before and was_provided else {}
    for setting in draft.settings:
        for key, value in flatten(setting.value, setting.key):
            is_location = any(is_within(key, f"sources.t2i.{name}") for name in _LOCATION_KEYS)
            if is_location and not is_same_value(value, get_value(provided, key)):
                return True
    uri = get_value(draft.written, "sources.t2i.uri")
    # The file's relative path may have meant another working directory.
    if not draft.is_named and (was_provided or any(one.written == uri for one in draft.anchors)):
        return not was_provided
    return not facts.lacks_images
