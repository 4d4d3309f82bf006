"""Replace `$readings` in a new fit, so that a home stores no more views and packs than its stages read."""

from __future__ import annotations

import math
from collections import defaultdict

from nextscale.infra.families import BASE_FAMILY
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.fit_section import READINGS
from nextscale.jobs.recipe.merge import get_value, is_same_value
from nextscale.jobs.recipe.stage_packs import have_equal_packs
from nextscale.jobs.train.settings import Stage
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

_VIEWS, _MAX_PACKS = "tokens.views.count", "stages.{}.packing.max_packs"
_MIN_VIEWS = 2


def fill_in_readings(draft: Draft, recipe: Recipe | None, images: Records) -> Draft:
    """Replace `$readings` in a draft's fit. A value that is unknown is left out.

    Args:
        recipe: the draft's recipe without these values, or None if that is invalid.
    """
    found = {_VIEWS: _count_views(recipe, images)} if recipe else {}
    for name, count in _count_read_packs(recipe).items() if recipe else ():
        if recipe and not recipe.stages[name].packing.max_packs:
            found[_MAX_PACKS.format(name)] = count
    parts = {
        name: {
            key: found[key] if one == READINGS else one
            for key, one in part.items()
            if one != READINGS or found.get(key)
        }
        for name, part in draft.parts.items()
    }
    return draft.with_parts(parts)


def may_be_outgrown(draft: Draft) -> bool:
    """Return whether a draft keeps a fit whose values have followed the readings of an earlier command."""
    return bool(draft.before and _list_derived_keys(draft)) and not draft.has_open(READINGS)


def may_need_more_views(draft: Draft) -> bool:
    """Return whether a command changes `readings.max_steps` in the first stage of a home with such a fit."""
    if not (draft.before and draft.before.stages and may_be_outgrown(draft)):
        return False
    name, stage = next(iter(draft.before.stages.items()))
    now = get_value(draft.merged.values, f"stages.{name}.readings.max_steps")
    return not is_same_value(now, stage.readings and stage.readings.max_steps)


def reopen_outgrown(draft: Draft, recipe: Recipe | None) -> Draft:
    """Put `$readings` back for the stages whose new `readings.max_steps` outgrows their packs.

    Other stages keep their packs. The views change only with the first stage, since all stages read them.
    """
    before, stages = draft.before.stages if draft.before else {}, recipe.stages if recipe else {}
    longer = [
        name
        for name, one in stages.items()
        if name in before
        and _get_max_steps(one) > _get_max_steps(before[name])
        and _get_max_steps(one) * one.packs_per_step > (one.packing.max_packs or math.inf)
    ]
    keys, parts = [*map(_MAX_PACKS.format, longer)], dict(draft.parts)
    for rule, key in _list_derived_keys(draft) if longer else ():
        if key in keys or longer[0] == next(iter(stages)):
            parts[rule] = parts[rule] | {key: READINGS}
    return draft.with_parts(parts)


def _list_derived_keys(draft: Draft) -> list[tuple[str, str]]:
    """Return the rule's name and the dotted key of each `$readings` in the rules that a fit has chosen."""
    chosen = ((name, rule) for name, rule in draft.fit_section.rules.items() if name in draft.parts)
    return [(name, key) for name, rule in chosen for key, one in rule.values.items() if one == READINGS]


def _get_max_steps(stage: Stage) -> float:
    return (stage.readings.max_steps or math.inf) if stage.readings else 0


def _count_own_packs(stage: Stage) -> float:
    """Return an upper bound on the packs that a stage reads, which is infinite if it follows the data."""
    if stage.epochs or stage.tokens:
        return math.inf
    # Fewer explicit steps may be a trial, after which the full training needs the same packs.
    return max(_get_max_steps(stage), stage.steps) * stage.packs_per_step


def _count_read_packs(recipe: Recipe) -> dict[str, int | None]:
    """Return the number of packs that each stage needs.

    Consecutive stages with equal packs get their sum, because each continues where the last one stopped.
    """
    groups: list[list[str]] = []
    for name in recipe.stages:
        if groups and have_equal_packs(recipe, groups[-1][-1], name):
            groups[-1].append(name)
        else:
            groups.append([name])
    totals = [sum(_count_own_packs(recipe.stages[name]) for name in group) for group in groups]
    return {
        name: round(total) if math.isfinite(total) else None
        for group, total in zip(groups, totals, strict=True)
        for name in group
    }


def _count_views(recipe: Recipe, images: Records) -> int | None:
    """Return how often the stages read an image at any one level, if that is less than the recipe's views."""
    if not (recipe.tokens.views and images.count):
        return None
    subject = recipe.curation.t2i.main_subject
    count = min(images.count, ((subject and subject.max_images) or math.inf) * images.drops)
    times = defaultdict[str, float](float)
    for stage in recipe.stages.values():
        for name, portion in stage.portions.items():
            if portion.family == BASE_FAMILY:
                level = str(portion.level)
                length = min(one.tokens for one in recipe.levels[level].schedules()) + images.text_tokens
                tokens = count * (1 - stage.packing.held_out) * length
                times[level] += _bound_readings(stage, name, tokens)
    most = max(times.values(), default=math.inf)
    return max(_MIN_VIEWS, math.ceil(most)) if most < recipe.tokens.views.count else None


def _bound_readings(stage: Stage, portion: str, tokens: float) -> float:
    """Return an upper bound on how often a stage reads a portion whose documents have `tokens` in all."""
    if stage.portions[portion].has_conditions or stage.drops:  # The size of the subset is not known yet.
        return stage.readings.get_limit(portion) if stage.readings else math.inf
    per_pack = stage.packing.max_tokens * stage.packing.fill / tokens
    by_steps = _count_own_packs(stage) * per_pack
    if not stage.readings or stage.has_explicit_length:
        return by_steps
    least = stage.readings.min_steps * stage.packs_per_step * per_pack
    return max(least, min(by_steps, stage.readings.get_limit(portion)))
