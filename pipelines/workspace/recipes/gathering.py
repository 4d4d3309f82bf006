"""Gather the facts from which a recipe is resolved: its base model, its sources' files, and the machines.

The machines are inspected, and the sources are sampled, only for a decision that the home has yet to make.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from nextscale.assets.home.history.layers import Recommendations
from nextscale.infra.config.yaml_model import _set
from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY, SOURCE_SPECS, TEXT_ONLY, Family
from nextscale.infra.files import storage
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.exported_model import PRETRAINED, ExportedModel
from nextscale.jobs.recipe.fit_section import READINGS
from nextscale.jobs.recipe.merge import Values, get_value
from nextscale.model.exports.shipped_models import find_shipped
from nextscale.pipelines.migrate.recipe_formats import convert_recipe
from nextscale.pipelines.workspace.recipes.anchoring import (
    find_dialogue_starts,
    find_start_names,
    make_weights_absolute,
)
from nextscale.pipelines.workspace.recipes.base_models import STAGE, read_base_models, read_recommendations
from nextscale.pipelines.workspace.recipes.facts import Facts, Machines
from nextscale.pipelines.workspace.recipes.fit_finetune import adapt_to_sources_and_model
from nextscale.pipelines.workspace.recipes.fit_machines import find_machines, find_raft_url
from nextscale.pipelines.workspace.recipes.fit_readings import may_need_more_views
from nextscale.pipelines.workspace.recipes.fit_rules import find_asked_size, gains_videos, list_video_rules
from nextscale.pipelines.workspace.recipes.recipe_choice import choose_recipe, is_undecided, list_candidates
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.validation import derive_values, validate_model

_OUTLINE_KEYS = (
    *("name", "sources", "expected", "launcher", "ray_address", "device", "model.text_tokenizer"),
    *("curation.t2i.filters.max_bytes", "curation.video.flow"),
)
"""The keys that say where a recipe's data and machines are, and how to measure them."""


def read_inputs(draft: Draft) -> Facts:
    """Return the facts that every command needs, about a draft's base model and the files of its sources.

    Raises:
        UserError: a source's files are not recognised, or the model's recommendations cannot be read.
    """
    merged, models = draft.apply_anchors(draft.unfitted), dict[str, ExportedModel | UserError]()
    for one in list_candidates(draft):
        rules = [*(rule.values for rule in one.fit_section.rules.values()), *one.parts.values()]
        others = [values.get(PRETRAINED) for values in rules]
        models |= read_base_models(one.apply_anchors(one.unfitted), draft.home, others)
    uri = get_value(draft.written, "sources.t2i.uri")
    is_folder = draft.fit_section.sources and isinstance(uri, str) and not storage.is_remote(uri)
    return Facts(
        base_models=models,
        recommendations=_find_recommendations(draft, merged.values),
        recognised_sources=_recognise_sources(merged.values) if draft.fit_section.mixture else {},
        start_names=find_start_names(draft.home, merged.values),
        dialogue_starts=find_dialogue_starts(draft.home, draft.before, merged.values),
        lacks_images=bool(is_folder) and not os.path.isdir(os.path.expanduser(uri)),
    )


def gather_facts(
    draft: Draft, has_gpu: bool | None = None, gpus: int | None = None, is_preview: bool = False
) -> Facts:
    """Return the facts of `read_inputs`, and those about the machines and the data that the draft needs.

    `draft_with_fit` describes the arguments.

    Raises:
        UserError: as in `read_inputs`, or a key that says where the data or the machines are is invalid.
    """

    def inspect(outline: Recipe) -> Machines:
        return find_machines(
            outline, has_gpu, gpus, find_raft_url(outline, is_preview) if list_video_rules(draft) else ""
        )

    facts = read_inputs(draft)
    if is_undecided(draft := choose_recipe(draft, facts)):
        machines = inspect(outline := _validate_outline(draft, facts))
        facts = replace(
            facts, machines=machines, records=0 if machines.is_one_cpu else _count_records(outline)
        )
        draft = choose_recipe(draft, facts)
    if draft.needs_fit and find_asked_size(draft) != "off":
        outline = _validate_outline(draft, facts)
        return _measure_for_rules(draft, outline, facts.machines or inspect(outline), facts)
    if gains_videos(draft) and find_raft_url(outline := _validate_outline(draft, facts), is_preview):
        facts = replace(facts, machines=inspect(outline))
    if may_need_more_views(draft):
        facts = replace(facts, images=estimate_source(_validate_outline(draft, facts), BASE_FAMILY))
    if draft.fit_section.needs and (draft.is_named or draft.asked):
        facts = replace(facts, records=_count_records(_validate_outline(draft, facts)))
    return facts


def _measure_for_rules(draft: Draft, outline: Recipe, machines: Machines, facts: Facts) -> Facts:
    """Add the facts that a new fit needs to choose its image size and its rules."""
    section = draft.fit_section
    rules = [one for one in section.rules.values() if machines.meet(one.when)]
    if section.pixels and machines.device and find_asked_size(draft) == "auto":
        facts = replace(facts, sides=_sample_sides(outline))
    if any(one.when.min_images or READINGS in one.values.values() for one in rules):
        facts = replace(facts, images=estimate_source(outline, BASE_FAMILY))
    if not facts.records and (section.needs or any(one.when.min_records for one in rules)):
        facts = replace(facts, records=_count_records(outline, facts.images.count))
    missing = (one.when.model for one in rules if one.when.model and not _is_available(one.when.model))
    return replace(facts, machines=machines, missing_models=frozenset(missing))


def estimate_source(recipe: Recipe, family: Family) -> Records:
    """Estimate the size of a source. A source that is not set, or cannot be read, has no records."""
    from nextscale.jobs.plan.estimate.sources import survey

    with suppress(UserError):  # A run that needs the source reports the problem itself.
        if family in recipe.sources.given():
            return survey(recipe, family)
    return Records(count=0)


def _validate_outline(draft: Draft, facts: Facts) -> Recipe:
    """Return a recipe with only the draft's `_OUTLINE_KEYS`. The other keys may be valid only with a fit."""
    draft = adapt_to_sources_and_model(draft, facts)
    merged = draft.apply_anchors(draft.merged)
    values = derive_values(merged, facts.base_models)
    model = {"pretrained": name} if (name := get_value(values, PRETRAINED)) else {"preset": "tiny"}
    outline: Values = {"model": model, "tokenizer": {"pretrained": "builtin"}, "levels": {}, "stages": {}}
    for key in (key for key in _OUTLINE_KEYS if get_value(values, key, ...) is not ...):
        _set(outline, key, get_value(values, key))
    outline = convert_recipe(outline, draft.home_file.recipe_format)[0]
    return validate_model(Recipe, outline, merged, draft.layers.file, draft.defaults.context)


def _find_recommendations(draft: Draft, values: Values) -> Recommendations | None:
    """Return the settings that the base model recommends, or None if the recipe asks for none.

    The home's copy is used if it has one, so that an upgrade of a shipped model changes nothing. Only naming
    the recipe reads the file of the user's own model again.
    """
    name = get_value(values, PRETRAINED)
    if not (draft.fit_section.recommendations and isinstance(name, str) and get_value(values, STAGE)):
        return None
    model, current = make_weights_absolute(name), draft.known.current
    has_lora = get_value(values, f"{STAGE}.lora") is not None
    for kept in (draft.layers.recommendations, current and find_shipped(model) and current.recommendations):
        if kept and (kept.model, kept.has_lora) == (model, has_lora):
            return kept
    return read_recommendations(model, values)


def _recognise_sources(values: Values) -> dict[str, Values]:
    """Return the keys that `nextscale inspect` proposes for each source that needs a `kind` and has none."""
    found = {}
    for family in (family for family, spec in SOURCE_SPECS.items() if not spec.default_kind):
        source = get_value(values, f"sources.{family}")
        if isinstance(get_value(source, "uri"), str) and not source.keys() & {"kind", "target"}:
            from nextscale.jobs.ingest.sources.survey.proposal import propose

            proposed = propose(source["uri"], family).settings
            found[str(family)] = {key: value for key, value in proposed.items() if key != "uri"}
    return found


def _count_records(recipe: Recipe, images: float = 0) -> float:
    """Estimate the number of records with images or videos. `images` is the count of `t2i`, or 0."""
    own = [name for name in recipe.sources.given() if getattr(recipe.sources, name) != BASE_FAMILY]
    families = (family for family in own if family not in TEXT_ONLY)
    return sum(
        (family == BASE_FAMILY and images) or estimate_source(recipe, family).count for family in families
    )


def _sample_sides(recipe: Recipe) -> Sequence[int]:
    from nextscale.jobs.plan.estimate.sources import shorter_sides

    with suppress(UserError):  # A run that needs the source reports the problem itself.
        if recipe.sources.t2i and BASE_FAMILY not in recipe.expected:
            return shorter_sides(recipe.sources.t2i, recipe.curation.t2i.filters.max_bytes)
    return []


def _is_available(model: str) -> bool:
    from nextscale.model.hub import UnavailableError, local_folder

    try:
        local_folder(model, weights=False)
    except UnavailableError:
        return False
    return True
