"""Replace `$readings` in a new fit, so that a home stores no more views and packs than its stages read."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable
from functools import partial

from nextscale.assets.home.history.fit import Fit
from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.fit_section import READINGS
from nextscale.jobs.common.recipe.stage_packs import have_equal_packs
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.train.settings import Stage
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

_VIEWS, _MAX_PACKS = "tokens.views.count", "stages.{}.packing.max_packs"
_MIN_VIEWS = 2


def fill_in_readings(draft: Draft, fit: Fit, survey_images: Callable[[], Records]) -> Fit:
    """Return a fit with the values that its rules leave to `$readings`. A value that is unknown is left out.

    The values follow the recipe with the rest of the fit and the user's settings.
    """
    places = _list_derived_keys(draft, fit)
    if not places:
        return fit
    try:
        recipe = draft.without_min_workers().with_layers(fit=fit).resolve()
    except UserError:  # Resolving the finished draft reports the problem, if it remains.
        return fit
    counts = _count_read_packs(recipe).items()
    values = {
        _MAX_PACKS.format(name): one for name, one in counts if not recipe.stages[name].packing.max_packs
    }
    values[_VIEWS] = _count_views(recipe, survey_images())
    parts = {name: dict(part) for name, part in fit.parts.items()}
    for name, key in places:
        if values.get(key):
            parts[name][key] = values[key]
    return fit.model_copy(update={"parts": parts})


def follow_longer_stages(draft: Draft, survey_images: Callable[[Recipe], Records]) -> Draft:
    """Raise a stored fit's `$readings` values for the stages whose new `readings.max_steps` outgrows them.

    Other stages keep their packs. The views change only with the first stage, since all stages read them.
    """
    fit = draft.layers.fit
    if not (fit and draft.stored):
        return draft
    derived = {key for _, key in _list_derived_keys(draft, fit)}
    if not derived:
        return draft
    try:
        recipe, before = draft.without_min_workers().resolve(), draft.stored.recipe.stages
    except UserError:
        return draft
    longer = [
        name
        for name, one in recipe.stages.items()
        if name in before
        and _get_max_steps(one) > _get_max_steps(before[name])
        and _get_max_steps(one) * one.packs_per_step > (one.packing.max_packs or math.inf)
    ]
    if not longer:
        return draft
    if longer[0] != next(iter(recipe.stages)):
        derived &= set(map(_MAX_PACKS.format, longer))
    rest = {
        name: {key: one for key, one in part.items() if key not in derived}
        for name, part in fit.parts.items()
    }
    new = fill_in_readings(draft, fit.model_copy(update={"parts": rest}), partial(survey_images, recipe))
    parts = {
        name: rest[name] | {key: one for key, one in part.items() if key in derived}
        for name, part in new.parts.items()
    }
    return draft.with_fit(fit.model_copy(update={"parts": parts}))


def _list_derived_keys(draft: Draft, fit: Fit) -> list[tuple[str, str]]:
    """Return the rule's name and the dotted key of each `$readings` in the rules that a fit applies."""
    applied = ((name, rule) for name, rule in draft.fit_section.rules.items() if name in fit.parts)
    return [(name, key) for name, rule in applied for key, one in rule.values.items() if one == READINGS]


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
