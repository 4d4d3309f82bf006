"""Choose a new fit: measure the images, and select the recipe's rules that suit them and the machines."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any

from nextscale.assets.home.history.fit import Fit
from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY, TEXT_ONLY, Family
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.batch_split import split_batch
from nextscale.jobs.common.recipe.fit_section import (
    GPUS,
    READINGS,
    THREADS,
    FitConditions,
    FitRule,
    FitSection,
)
from nextscale.jobs.common.recipe.merge import flatten
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.pipelines.workspace.recipes.fit_machines import (
    Machines,
    find_machines,
    find_raft_url,
    lacks_raft,
)
from nextscale.pipelines.workspace.recipes.fit_readings import fill_in_readings
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

_MAX_TOO_SMALL_FRACTION = 0.2
"""The largest fraction of the images that may be too small for the chosen size."""
_MAX_THREADS = 4
"""The maximum number of threads per training. Networks of this size gain little from more."""
_ASKED = "you asked for it"
"""The reason of a fit whose size `--fit` has named."""
_MIN_REPORTED_GROWTH = 1.01
"""The factor from which a batch counts as grown. Less comes from rounding the length of its packs."""


def choose_fit(
    draft: Draft, asked: str, downloads: bool, has_gpu: bool | None, gpus: int | None = None
) -> Draft:
    """Choose the image size and the rules whose conditions hold, and return the draft with this fit.

    If a cluster cannot be inspected, the fit has only the rules that hold on any cluster, and the draft's
    `fit_problem` says why. `draft_with_fit` describes the other arguments.

    Args:
        asked: the value of `--fit`: `auto`, `off`, or a size in pixels.

    Raises:
        UserError: `asked` is not one of these values, or the recipe is invalid.
    """
    section = draft.fit_section
    if asked not in (known := ["auto", "off", *map(str, section.pixels)]):
        raise UserError(f"no such value: {asked!r}", "--fit", f"Use one of {', '.join(known)}")
    if asked == "off":
        return draft.with_fit(Fit(pixels=None, reason="you asked for the recipe as it is written"))
    recipe = resolve_provisionally(draft)
    machines = find_machines(recipe, has_gpu, gpus)
    pixels, reason = _size(recipe, section, machines) if asked == "auto" else (int(asked), _ASKED)
    survey, parts = cache(partial(_survey_source, recipe)), {}
    images, records = partial(survey, BASE_FAMILY), partial(_count_records, recipe, survey)
    for name, rule in section.rules.items():
        when = rule.when
        if not _suits_machines(when, pixels, machines):
            continue
        if (when.min_images and images().count < when.min_images) or (
            when.min_records and records() < when.min_records
        ):
            continue
        if when.has_images and recipe.sources.given().keys() <= set(TEXT_ONLY):
            continue
        if when.raft_unavailable and not lacks_raft(recipe, machines):
            continue
        if when.model and not _is_available(when.model, downloads):
            reason += f"; {when.model} cannot be downloaded, so the rule `{name}` is left out"
        elif (
            (values := _fill_in_threads(rule, machines))
            or not rule.values
            or READINGS in rule.values.values()
        ):
            parts[name] = values
    fit = Fit(pixels=pixels, reason=reason, parts=parts, on_cluster=machines.is_cluster, gpus=machines.gpus)
    fit = fill_in_readings(draft, _fill_in_gpus(draft, fit), images)
    return replace(draft.with_fit(fit), fit_problem=machines.problem)


def find_kept_fit(draft: Draft, asked: str | None) -> Fit | None:
    """Return the home's fit for a draft, or None if it has none or `--fit` asks for another one.

    A command with `--fit SIZE` that is repeated on a cluster keeps its fit. Otherwise a node that has left or
    joined would change the batches, and so restart the trainings.
    """
    fit = draft.known.fits.get(draft.fit_key)
    if not (asked and fit):
        return fit
    is_repeated = str(fit.pixels) == asked and fit.reason.startswith(_ASKED) and fit.on_cluster is not False
    if not (is_repeated and draft.stored and draft.stored.recipe.runs_on_cluster):
        return None
    before, now = draft.stored.recipe, draft.with_fit(fit).resolve()
    return fit if (before.launcher, before.device) == (now.launcher, now.device) else None


def add_rules_for_videos(draft: Draft) -> Draft:
    """Apply the `raft_unavailable` rules to a stored fit when a video source is first added."""
    fit, rules = draft.layers.fit, draft.fit_section.rules
    own = {name: rule for name, rule in rules.items() if rule.when.raft_unavailable}
    if not (own and fit and fit.pixels and find_raft_url(recipe := draft.resolve())):
        return draft
    machines = find_machines(recipe)
    if not lacks_raft(recipe, machines):
        return replace(draft, fit_problem=machines.problem)
    parts = {name: _fill_in_threads(rule, machines) for name, rule in own.items()}
    return draft.with_fit(_fill_in_gpus(draft, fit.model_copy(update={"parts": fit.parts | parts})))


def resolve_provisionally(draft: Draft) -> Recipe:
    """Resolve a recipe before its fit is known, to find its images and its device.

    A setting may be valid only together with the fit's values, so each size is tried if it fails without.
    """
    draft, cpu = draft.without_min_workers(), Machines("cpu")
    try:
        return draft.with_layers(fit=None).resolve()
    except UserError as error:
        failure = error
    rules = draft.fit_section.rules.items()
    for pixels in draft.fit_section.pixels:
        parts = {
            name: _fill_in_threads(one, cpu) for name, one in rules if _suits_machines(one.when, pixels, cpu)
        }
        try:
            return draft.with_layers(fit=Fit(pixels=pixels, reason="", parts=parts)).resolve()
        except UserError as error:
            failure = error
    raise failure


def _suits_machines(when: FitConditions, pixels: int | None, machines: Machines) -> bool:
    return (
        (when.pixels is None or pixels in when.pixels)
        and when.device in (None, machines.device)
        and when.cluster in (None, machines.is_cluster)
        and machines.gpus >= (when.min_gpus or 0)
        and (machines.has_remote_gpus or not when.remote_gpus)
        and (machines.has_bf16 or not when.cpu_bf16)
    )


def _fill_in_threads(rule: FitRule, machines: Machines) -> dict[str, Any]:
    """Return a rule's values with a number for `$threads`, and without `$readings`, which is filled in last.

    If no GPU is known, `$gpus` is left out.
    """
    threads = min(machines.cores, _MAX_THREADS)
    values = {
        key: one for key, one in rule.values.items() if one != READINGS and (machines.gpus or one != GPUS)
    }
    return {key: threads if one == THREADS else one for key, one in values.items()}


def _fill_in_gpus(draft: Draft, fit: Fit) -> Fit:
    """Replace `$gpus` in a fit, and split the batch of each training whose workers it sets.

    The batches that are split are those of the recipe with the rest of the fit and the user's settings.
    A split keeps the values of the user and of later rules, which would override it.
    """
    places = [(name, key) for name, part in fit.parts.items() for key, one in part.items() if one == GPUS]
    if not places:
        return fit
    parts = {name: {key: one for key, one in part.items() if one != GPUS} for name, part in fit.parts.items()}
    unsplit = draft.without_min_workers().with_layers(fit=fit.model_copy(update={"parts": parts}))
    try:
        recipe = unsplit.resolve()
    except UserError:  # Resolving the finished draft reports the problem, if it remains.
        recipe = None
    own = {key for one in (*draft.layers.settings, *draft.given) for key, _ in flatten(one.value, one.key)}
    growth = dict(fit.growth)
    for name, key in places:
        training = key.removesuffix(".workers")
        fixed = own.union(*list(parts.values())[list(parts).index(name) + 1 :])
        split = (
            split_batch(recipe, training, fit.gpus, fixed.__contains__)
            if recipe and training != key
            else None
        )
        parts[name] = parts[name] | (split.values if split else {key: fit.gpus})
        if split and split.growth >= _MIN_REPORTED_GROWTH:
            growth[split.batch_key] = split.growth
    return fit.model_copy(update={"parts": parts, "growth": growth})


def _size(recipe: Recipe, section: FitSection, machines: Machines) -> tuple[int | None, str]:
    """Return the largest image size that suits the machines and most of the images, and the reason for it."""
    if machines.device is None:
        return None, "the machines of the cluster are not known"
    has_gpu = machines.device == "cuda"
    if not section.pixels:
        return None, _describe_gpus(machines) if has_gpu else "the trainings run on CPUs"
    on_a_cpu = section.max_cpu_pixels or max(section.pixels)
    machine = _describe_gpus(machines) if has_gpu else f"a CPU is fast enough only up to {on_a_cpu} pixels"
    sizes = sorted(size for size in section.pixels if has_gpu or size <= on_a_cpu)
    if not (sides := _sides(recipe)):
        return sizes[-1], machine + ", and the sizes of the images are not known yet" * bool(
            recipe.sources.t2i
        )
    lost = {size: sum(side < _least_side(size) for side in sides) for size in sizes}
    size = max((one for one in sizes if lost[one] <= _MAX_TOO_SMALL_FRACTION * len(sides)), default=sizes[0])
    images = f"{lost[size]} of {len(sides)} sampled images are too small for this size"
    larger = f" ({lost[2 * size]} for {2 * size})" if 2 * size in lost else ""
    return size, f"{machine}, and {images}{larger}"


def _describe_gpus(machines: Machines) -> str:
    if not machines.gpus:
        return "device is cuda"
    count = "a GPU" if machines.gpus == 1 else f"{machines.gpus:,} GPUs"
    return (
        f"the cluster has {count}"
        if machines.is_cluster
        else f"there {'is' if machines.gpus == 1 else 'are'} {count}"
    )


def _sides(recipe: Recipe) -> Sequence[int]:
    from nextscale.jobs.plan.estimate.sources import shorter_sides

    if BASE_FAMILY in recipe.expected or recipe.sources.t2i is None:
        return []
    try:
        return shorter_sides(recipe.sources.t2i, recipe.curation.t2i.filters.max_bytes)
    except UserError:  # A run that needs the source reports the problem itself.
        return []


def survey_images(recipe: Recipe) -> Records:
    """Estimate the size of a recipe's `t2i` source. It has no records if it is not set, or cannot be read."""
    return _survey_source(recipe, BASE_FAMILY)


def count_images(recipe: Recipe) -> float:
    """Estimate the number of images in a recipe's `t2i` source. Return 0 if it is unknown."""
    return survey_images(recipe).count


def count_records(recipe: Recipe) -> float:
    """Estimate the number of records in a recipe's sources with images or videos, as far as it is known."""
    return _count_records(recipe, partial(_survey_source, recipe))


def _count_records(recipe: Recipe, survey: Callable[[Family], Records]) -> float:
    own = [name for name in recipe.sources.given() if getattr(recipe.sources, name) != BASE_FAMILY]
    return sum(survey(family).count for family in own if family not in TEXT_ONLY)


def _survey_source(recipe: Recipe, family: Family) -> Records:
    """Estimate the size of a source. A source that is not set, or cannot be read, has no records."""
    from nextscale.jobs.plan.estimate.sources import survey

    try:
        return survey(recipe, family) if family in recipe.sources.given() else Records(count=0)
    except UserError:
        return Records(count=0)


def _least_side(pixels: int) -> int:
    from nextscale.jobs.common.media.images import MAX_ENLARGEMENT

    return round(pixels / MAX_ENLARGEMENT)


def _is_available(model: str, weights: bool) -> bool:
    from nextscale.model.hub import UnavailableError, local_folder

    try:
        local_folder(model, weights)
    except UnavailableError:
        return False
    return True
