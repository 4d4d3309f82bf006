"""Resolve a recipe from its layers and from the facts about the machines, the data and the base model.

Nothing here changes its arguments, or looks at the machines, the data or the home. Only validation touches
the disk, to find the code of a plug-in and a folder in `start_from`.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from nextscale.infra.config import yaml_model
from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.fit_section import GPUS, READINGS
from nextscale.jobs.recipe.merge import SET, Values, get_value, is_same_value, is_within
from nextscale.pipelines.migrate.recipe_formats import convert_recipe
from nextscale.pipelines.workspace.recipes import fit_readings, fit_rules
from nextscale.pipelines.workspace.recipes.added_stages import complete_added_stages
from nextscale.pipelines.workspace.recipes.facts import Facts
from nextscale.pipelines.workspace.recipes.fit_finetune import adapt_to_sources_and_model
from nextscale.pipelines.workspace.recipes.recipe_changes import to_json
from nextscale.pipelines.workspace.recipes.recipe_choice import choose_recipe
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.validation import (
    derive_values,
    keep_chat_format,
    rename_starts,
    validate_model,
)

_TAXONOMY = "curation.t2i.topics.taxonomy"


@dataclass(frozen=True)
class Resolution:
    """A recipe, and the complete layers that give it. `draft.merged.origins` has each value's origin."""

    recipe: Recipe
    draft: Draft
    facts: Facts
    notices: list[Notice]
    """Warnings about settings that work, but that the user should change."""


def resolve(draft: Draft, facts: Facts) -> Resolution:
    """Complete a draft with the layers of the fit and the base model, and validate the result.

    Raises:
        UserError: the recipe is invalid, or `--fit` conflicts with the recipe or with a setting.
    """
    draft = choose_recipe(draft, facts)
    fit_rules.check_asked_size(draft)
    draft = (
        fit_rules.choose_rules(draft, facts) if draft.needs_fit else fit_rules.add_video_rules(draft, facts)
    )
    fit_rules.require_stages(draft)
    draft = adapt_to_sources_and_model(draft, facts)
    # The batches and the readings follow from the recipe as the steps before them have left it.
    if draft.has_open(GPUS):
        draft = fit_rules.split_batches(draft, _validate_early(draft, facts))
    if fit_readings.may_be_outgrown(draft):
        draft = fit_readings.reopen_outgrown(draft, _validate_early(draft, facts))
    if draft.has_open(READINGS):
        draft = fit_readings.fill_in_readings(draft, _validate_early(draft, facts), facts.images)
    resolution = validate(draft, facts)
    fit_rules.check_asked_fit(draft, resolution.recipe)
    return resolution


def validate(draft: Draft, facts: Facts) -> Resolution:
    """Validate the layers that a draft has. The recipe that results has no `fit` section.

    Raises:
        UserError: the recipe is invalid. The error names the file and line, or the layer, of the value.
    """
    merged = draft.apply_anchors(draft.merged)
    values = convert_recipe(merged.values, draft.home_file.recipe_format)[0]
    values = keep_chat_format(values, facts.dialogue_starts)
    values = derive_values(replace(merged, values=values), facts.base_models)
    values.pop("fit", None)
    _put_own_topics_first(values, draft)
    notices = complete_added_stages(values, merged)
    values = rename_starts(values, facts.start_names)
    # A plug-in that a file names is looked for beside that file, and an anchored one in its stored folder.
    named = [one.values for one in draft.anchors], [one.value for one in draft.given if one.origin != SET]
    context = {"path": draft.path, "written": [draft.written, named]}
    recipe = validate_model(Recipe, values, merged, draft.layers.file, context | draft.defaults.context)
    return Resolution(recipe, draft, facts, notices)


def _put_own_topics_first(values: Values, draft: Draft) -> None:
    """Move the topics that the user has added before the recipe's, because the first matching topic wins."""
    topics, file = get_value(values, _TAXONOMY), draft.layers.file
    if not isinstance(topics, dict) or any(is_within(_TAXONOMY, one.key) for one in draft.settings):
        return
    # A home that has run these very topics keeps their order, since another one would repeat its trainings.
    stored = get_value(to_json(draft.before.curation), "t2i.topics.taxonomy") if draft.before else None
    if stored and list(stored) == list(topics) and is_same_value(stored, topics):
        return
    own = get_value(yaml_model._parse(file.text, file.path)[1], _TAXONOMY) or {}
    written = get_value(draft.written, _TAXONOMY) or {}
    order = sorted(topics, key=lambda name: (name in written, name not in own))
    yaml_model._set(values, _TAXONOMY, {name: topics[name] for name in order})


def _validate_early(draft: Draft, facts: Facts) -> Recipe | None:
    """Return the recipe without the fit's open values, or None if it is invalid, which is reported later."""
    # The user's `min_workers` may need the workers that the fit has yet to choose.
    earlier, new = (
        [one for one in settings if not one.key.endswith(".min_workers")]
        for settings in (draft.layers.settings, draft.given)
    )
    try:
        return validate(replace(draft.with_layers(settings=earlier), given=new), facts).recipe
    except UserError:
        return None
