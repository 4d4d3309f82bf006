"""Derive the mixture of a recipe with `fit.mixture` from the sources that are set.

Such a recipe takes any subset of its families. Like the other adaptations, these settings are derived again
whenever the user's settings change.
"""

from __future__ import annotations

from typing import Any

from nextscale.infra.families import (
    BASE_FAMILY,
    DEFAULT_WEIGHTS,
    FAMILIES,
    SOURCE_SPECS,
    SPECS,
    TEXT_ONLY,
    Family,
)
from nextscale.jobs.recipe.merge import Values, get_value
from nextscale.jobs.reinforce.settings import NAME as RL
from nextscale.pipelines.workspace.recipes.facts import Facts
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft, list_stages

_TOKENIZER_WITHOUT_IMAGES = "builtin"
"""The shipped image tokenizer for a recipe that has only text, to which no codebook can be fitted."""


def mix_sources(draft: Draft, facts: Facts) -> dict[str, Any]:
    """Return the settings that train on each family of `fit.mixture` that has data, by dotted key."""
    section, values = draft.fit_section, draft.unfitted.values
    given = [family for family in FAMILIES if get_value(values, f"sources.{family}") is not None]
    weights = {
        family: weight for family, weight in _find_weights(draft).items() if _has_data(family, given, values)
    }
    if not weights:  # Validation explains what is missing.
        return {}
    settings: dict[str, Any] = {}
    for family in given:
        defaults = _select_defaults(
            family, values["sources"][family], section.source_defaults.get(family, {})
        )
        keys = facts.recognised_sources.get(family, defaults)
        settings |= {f"sources.{family}.{key}": value for key, value in keys.items()}
    applied = [part for name, part in draft.parts.items() if name not in draft.left_out]
    for stage in list_stages(draft.written):
        if any(part.get(f"stages.{stage}", ...) is None for part in applied):
            continue  # A mixture would bring back a stage that a rule has left out.
        own = _limit_families(weights, section.stage_families.get(stage))
        settings[f"stages.{stage}.mixture"] = own
        # A family without data cannot be selected from.
        select = get_value(draft.written, f"stages.{stage}.select")
        if isinstance(select, dict) and (absent := select.keys() & set(FAMILIES) - own.keys()):
            settings[f"stages.{stage}.select"] = {
                name: one for name, one in select.items() if name not in absent
            }
    if BASE_FAMILY not in given:
        settings |= _switch_off_captions(values)
    elif get_value(values, "reinforcement") is None and get_value(values, "evaluation.stages") == [RL]:
        settings["evaluation.stages"] = list(get_value(values, "stages") or ())[-1:]
    if set(weights) <= set(TEXT_ONLY):
        settings["tokenizer.pretrained"] = _TOKENIZER_WITHOUT_IMAGES
    return settings


def _limit_families(weights: dict[Family, float], wanted: list[Family] | None) -> dict[Family, float]:
    """Return the weights of the wanted families, or else of the families with images, or else all weights."""
    if wanted is None:
        return weights
    with_images = {family: weight for family, weight in weights.items() if family not in TEXT_ONLY}
    return (
        {family: weight for family, weight in weights.items() if family in wanted} or with_images or weights
    )


def _find_weights(draft: Draft) -> dict[Family, float]:
    """Return the weights of `fit.mixture` and the default weights, as the applied rules change them."""
    section = draft.fit_section
    weights = dict(section.mixture)
    for family, weight in DEFAULT_WEIGHTS.items() if weights else ():
        weights.setdefault(family, weight)
    for name, rule in section.rules.items():
        if rule.mixture and name in draft.parts and name not in draft.left_out:
            weights |= {family: weight for family, weight in rule.mixture.items() if family in weights}
    return weights


def _has_data(family: str, given: list[Family], values: Values) -> bool:
    """Return whether a family has a source, or documents that are written about the images of `t2i`."""
    spec = SPECS[family]
    is_derived = spec.generated_by == spec.enabled_by and get_value(values, spec.enabled_by) is not None
    return family in given or (is_derived and BASE_FAMILY in given)


def _select_defaults(family: Family, source: Any, defaults: Values) -> Values:
    """Return the default keys for a source if it has its family's usual kind, and otherwise none."""
    usual = SOURCE_SPECS[family].default_kind if family in SOURCE_SPECS else None
    is_plain = isinstance(get_value(source, "uri"), str) and "target" not in source
    return defaults if usual and is_plain and source.get("kind", usual) == usual else {}


def _switch_off_captions(values: Values) -> dict[str, Any]:
    """Return the settings that switch off the steps that need captioned images."""
    settings: dict[str, Any] = {"metrics": None}
    needs_captions = get_value(values, "reinforcement.prompts.captions") is not None
    if needs_captions:
        settings["reinforcement"] = None
    if needs_captions or get_value(values, "evaluation.prompts") == "captions":
        settings["evaluation.stages"] = []
    return settings
