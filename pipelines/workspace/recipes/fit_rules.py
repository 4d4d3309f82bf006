"""Choose a new fit from the facts: an image size, the rules whose conditions hold, and the GPUs' batches."""

from __future__ import annotations

import math
from typing import Any

from nextscale.assets.home.history.fit import Fit
from nextscale.infra.errors import UserError
from nextscale.infra.families import FAMILIES, TEXT_ONLY
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.batch_split import split_batch
from nextscale.jobs.recipe.fit_section import GPUS, THREADS, FitConditions, FitRule
from nextscale.jobs.recipe.merge import flatten, get_value
from nextscale.pipelines.workspace.recipes.facts import Facts, Machines
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

ASKED = "you asked for it"
"""The reason of a fit whose size `--fit` has named."""

_MAX_TOO_SMALL_FRACTION = 0.2
"""The largest fraction of the images that may be too small for the chosen size."""
_MAX_THREADS = 4
"""The maximum number of threads per training. Networks of this size gain little from more."""
_MIN_REPORTED_GROWTH = 1.01
"""The factor from which a batch counts as grown. Less comes from rounding the length of its packs."""


def find_asked_size(draft: Draft) -> str:
    """Return `auto`, `off` or a size: the value of `--fit`, or of the `--fit` that has chosen the recipe."""
    size = draft.layers.choice.size if draft.layers.choice else None
    return draft.asked or (size if size and size in ("off", *map(str, draft.fit_section.pixels)) else "auto")


def check_asked_size(draft: Draft) -> None:
    """Raise a `UserError` if a recipe's `fit` section does not offer the value of `--fit`."""
    section, asked = draft.fit_section, draft.asked
    if not asked or (draft.layers.file.is_frozen and not section.has_choices):
        return
    if not (section.pixels or (section.rules and asked in ("auto", "off"))):
        what = "only a recipe with `fit.pixels` can be fitted to an image size"
        raise UserError(what, "--fit", "Leave it out, or add --recipe photos or --recipe folder")
    if asked not in (known := ["auto", "off", *map(str, section.pixels)]):
        raise UserError(f"no such value: {asked!r}", "--fit", f"Use one of {', '.join(known)}")


def check_asked_fit(draft: Draft, recipe: Recipe) -> None:
    """Raise a `UserError` if `--fit` has had no effect on a recipe, because no rule could apply."""
    section, asked = draft.fit_section, draft.asked
    if asked in (None, "off"):
        return
    if key := draft.find_changed(section.assumes):
        raise UserError(f"cannot be combined with {key}", "--fit", f"Leave one out, or add --unset {key}")
    if not (section.has_choices or asked == "auto" or (asked.isdecimal() and has_size(recipe, int(asked)))):
        what = "this home keeps the recipe as it last ran, without the rules for another size"
        raise UserError(what, "--fit", "Leave it out, or use a new home")


def has_size(recipe: Recipe, pixels: int) -> bool:
    """Return whether one of a recipe's levels has an image size, in pixels per side."""
    # With several aspect ratios, the largest image has a little more than the square's pixels.
    return any(pixels <= math.isqrt(level.pixels) < 1.2 * pixels for level in recipe.levels.values())


def has_images(draft: Draft) -> bool:
    """Return whether some source of a draft has images or videos, and not only text."""
    given = (family for family in FAMILIES if get_value(draft.unfitted.values, f"sources.{family}"))
    return any(family not in TEXT_ONLY for family in given)


def choose_rules(draft: Draft, facts: Facts) -> Draft:
    """Return a draft with a new fit, whose rules still have `$gpus` and `$readings`."""
    size, machines = find_asked_size(draft), facts.machines
    if size == "off":
        return draft.with_fit(Fit(pixels=None, reason="you asked for the recipe as it is written"))
    assert machines is not None
    pixels, reason = _choose_size(draft, facts, machines) if size == "auto" else (int(size), ASKED)
    parts = {}
    for name, rule in draft.fit_section.rules.items():
        if not (machines.meet(rule.when) and _suits_data(rule.when, pixels, draft, facts)):
            continue
        if rule.when.model in facts.missing_models:
            reason += f"; {rule.when.model} cannot be downloaded, so the rule `{name}` is left out"
        elif (values := _fill_in_threads(rule, machines)) or not rule.values:
            parts[name] = values
    return draft.with_fit(
        Fit(pixels=pixels, reason=reason, parts=parts, on_cluster=machines.is_cluster, gpus=machines.gpus)
    )


def require_stages(draft: Draft) -> None:
    """Raise a `UserError` if a rule of the fit names a stage or a level that the recipe's file lacks."""
    for name, values in draft.parts.items():
        for section, own, *_ in (key.split(".") for key in values if key.startswith(("stages.", "levels."))):
            if isinstance(known := draft.written.get(section), dict) and own not in known:
                what = f"fit.rules.{name} sets {section}.{own}, which the recipe does not have"
                raise UserError(what, draft.locate(f"fit.rules.{name}"), f"Use one of {', '.join(known)}")


def gains_videos(draft: Draft) -> bool:
    """Return whether a home with a fit gets its first videos, for which that fit has chosen no rules."""
    is_first = draft.before and not draft.before.sources.video and draft.fit and draft.fit.pixels
    return bool(is_first and list_video_rules(draft) and get_value(draft.unfitted.values, "sources.video"))


def list_video_rules(draft: Draft) -> dict[str, FitRule]:
    """Return the rules that depend on whether RAFT's weights are available, by name."""
    return {name: rule for name, rule in draft.fit_section.rules.items() if rule.when.raft_unavailable}


def add_video_rules(draft: Draft, facts: Facts) -> Draft:
    """Add the `raft_unavailable` rules to a stored fit, if they hold for the home's first videos."""
    if not ((machines := facts.machines) and machines.lacks_raft and gains_videos(draft)):
        return draft
    rules = list_video_rules(draft).items()
    return draft.with_parts({name: _fill_in_threads(rule, machines) for name, rule in rules})


def split_batches(draft: Draft, recipe: Recipe | None) -> Draft:
    """Replace `$gpus` in a draft's fit, and split the batch of each training whose workers it sets.

    A split keeps the values of the user and of later rules, which would override it.

    Args:
        recipe: the draft's recipe without these values, or None if that is invalid.
    """
    assert draft.fit is not None
    gpus, growth = draft.fit.gpus, dict(draft.fit.growth)
    parts = {name: {k: one for k, one in part.items() if one != GPUS} for name, part in draft.parts.items()}
    own = {key for one in draft.settings for key, _ in flatten(one.value, one.key)}
    for number, (name, part) in enumerate(draft.parts.items()):
        fixed = own.union(*list(parts.values())[number + 1 :])
        for key in (key for key, one in part.items() if one == GPUS):
            training = key.removesuffix(".workers")
            split = (
                split_batch(recipe, training, gpus, fixed.__contains__)
                if recipe and training != key
                else None
            )
            parts[name] |= split.values if split else {key: gpus}
            if split and split.growth >= _MIN_REPORTED_GROWTH:
                growth[split.batch_key] = split.growth
    return draft.with_parts(parts, growth=growth)


def _suits_data(when: FitConditions, pixels: int | None, draft: Draft, facts: Facts) -> bool:
    return (
        (when.pixels is None or pixels in when.pixels)
        and facts.images.count >= (when.min_images or 0)
        and facts.records >= (when.min_records or 0)
        and (not when.has_images or has_images(draft))
    )


def _fill_in_threads(rule: FitRule, machines: Machines) -> dict[str, Any]:
    """Return a rule's values with a number for `$threads`. If no GPU is known, `$gpus` is left out."""
    threads = min(machines.cores, _MAX_THREADS)
    values = ((key, one) for key, one in rule.values.items() if machines.gpus or one != GPUS)
    return {key: threads if one == THREADS else one for key, one in values}


def _choose_size(draft: Draft, facts: Facts, machines: Machines) -> tuple[int | None, str]:
    """Return the largest image size that suits the machines and most of the images, and the reason for it."""
    section, has_gpu = draft.fit_section, machines.device == "cuda"
    if machines.device is None:
        return None, "the machines of the cluster are not known"
    if not section.pixels:
        return None, _describe_gpus(machines) if has_gpu else "the trainings run on CPUs"
    on_a_cpu = section.max_cpu_pixels or max(section.pixels)
    machine = _describe_gpus(machines) if has_gpu else f"a CPU is fast enough only up to {on_a_cpu} pixels"
    offered = (size for size in section.pixels if machines.gpus >= section.gpus_for_pixels.get(size, 0))
    sizes = sorted(size for size in offered if has_gpu or size <= on_a_cpu)
    if not (sides := facts.sides):
        has_source = bool(get_value(draft.unfitted.values, "sources.t2i"))
        return sizes[-1], machine + ", and the sizes of the images are not known yet" * has_source
    from nextscale.jobs.common.media.images import MAX_ENLARGEMENT

    lost = {size: sum(side < round(size / MAX_ENLARGEMENT) for side in sides) for size in sizes}
    size = max((one for one in sizes if lost[one] <= _MAX_TOO_SMALL_FRACTION * len(sides)), default=sizes[0])
    images = f"{lost[size]} of {len(sides)} sampled images are too small for this size"
    larger = f" ({lost[2 * size]} for {2 * size})" if 2 * size in lost else ""
    return size, f"{machine}, and {images}{larger}"


def _describe_gpus(machines: Machines) -> str:
    if not machines.gpus:
        return "device is cuda"
    verb, count = ("is", "a GPU") if machines.gpus == 1 else ("are", f"{machines.gpus:,} GPUs")
    return f"the cluster has {count}" if machines.is_cluster else f"there {verb} {count}"
