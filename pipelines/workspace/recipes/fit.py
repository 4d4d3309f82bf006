"""Read a recipe as a run does: with the layers that its `fit` section asks for.

The *fit* adapts a recipe to the home's images, machines and base model. Its image size and rules are chosen
once and stored in the home, so new images, another machine or a later release do not change them.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from nextscale.assets.home.history.fit import Fit
from nextscale.assets.home.history.recipes import recipe_id
from nextscale.infra.errors import UserError
from nextscale.infra.hardware.precision import advise_fp32, cpu_has_bf16
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.fit_section import FitConditions, RecipeNeeds
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.recipes.anchoring import anchor_recipe
from nextscale.pipelines.workspace.recipes.drafting import finish_draft, start_draft
from nextscale.pipelines.workspace.recipes.fit_choice import (
    add_rules_for_videos,
    choose_fit,
    count_records,
    find_kept_fit,
    survey_images,
)
from nextscale.pipelines.workspace.recipes.fit_finetune import adapt_to_sources_and_model
from nextscale.pipelines.workspace.recipes.fit_mixture import describe_mixture
from nextscale.pipelines.workspace.recipes.fit_readings import follow_longer_stages
from nextscale.pipelines.workspace.recipes.recipe_choice import choose_recipe, describe_choice
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.setting_notes import describe_settings


def draft_with_fit(
    home: str | None,
    recipe: str | None,
    overrides: Sequence[str] | None = None,
    asked: str | None = None,
    downloads: bool = False,
    has_gpu: bool | None = None,
    unset: Sequence[str] = (),
    explains: bool = False,
    gpus: int | None = None,
) -> Workspace:
    """Load a recipe with all its layers. As with `draft`, the recipe is not stored.

    The home's stored fit is used, and a new home gets a new fit. `start_draft` describes the other arguments.
    If a new fit is for a cluster that cannot be inspected, the workspace has a `fit_problem`, and refuses to
    store its recipe.

    Args:
        asked: the value of `--fit`. A new fit then replaces the stored one, except as in `find_kept_fit`.
        downloads: whether a model that a rule needs may be downloaded to check that it is available.
        has_gpu: whether a new fit is for a machine with a GPU. By default, it is for the machines that
            will run the recipe.
        explains: whether to fill in the workspace's `notes`, which resolves the recipe once per override.
        gpus: the number of GPUs that a new fit is for, together with `has_gpu`.

    Raises:
        UserError: the recipe is invalid, or `--fit` conflicts with the recipe or with a setting.
    """
    if recipe is None and not (overrides or asked or unset):
        return _reopen(resume(home))
    started = start_draft(home, recipe, overrides or (), unset)
    fitted = apply_fit(started, asked, downloads, has_gpu, gpus)
    workspace = finish_draft(fitted)
    is_new = fitted.is_named or asked or fitted.layers.fit != started.layers.fit
    note = describe_fit(fitted, workspace.recipe) if is_new else ""
    notes = describe_settings(fitted, workspace.recipe) if explains else []
    if explains and fitted.fit_section.mixture and workspace.recipe.stages:
        notes = [*describe_mixture(workspace.recipe, "reinforcement" in fitted.written), *notes]
    return replace(workspace, fit_note=note, notes=tuple(notes))


def apply_fit(
    draft: Draft,
    asked: str | None = None,
    downloads: bool = False,
    has_gpu: bool | None = None,
    gpus: int | None = None,
) -> Draft:
    """Add the layers of the fit and the base model to a draft. `draft_with_fit` describes the arguments."""
    if asked and draft.layers.file.is_frozen and not draft.fit_section.has_choices:
        _require_same_size(draft, asked)
        asked = None
    draft = choose_recipe(draft, asked, has_gpu, gpus)
    section = draft.fit_section
    if asked and not (section.pixels or (section.rules and asked in ("auto", "off"))):
        what = "only a recipe with `fit.pixels` can be fitted to an image size"
        raise UserError(what, "--fit", "Leave it out, or add --recipe photos or --recipe folder")
    draft = adapt_to_sources_and_model(draft)
    if not section.has_choices:
        return draft.with_layers(fit=None)
    is_kept = True
    if asked or draft.is_named or draft.fit_key != _find_stored_key(draft):
        fit = find_kept_fit(draft, asked)
        size = asked or _find_chosen_size(draft)
        draft = draft.with_fit(fit) if fit else choose_fit(draft, size, downloads, has_gpu, gpus)
        is_kept = fit is not None
        _require_stages(draft)
        if any(rule.mixture for rule in section.rules.values()):
            draft = adapt_to_sources_and_model(draft)
    if is_kept and draft.stored and draft.stored.recipe.sources.video is None:
        draft = add_rules_for_videos(draft)
    draft = follow_longer_stages(draft, survey_images) if is_kept else draft
    if asked not in (None, "off") and (key := draft.find_changed(draft.fit_section.assumes)):
        raise UserError(f"cannot be combined with {key}", "--fit", f"Leave one out, or add --unset {key}")
    return draft


def _require_same_size(draft: Draft, asked: str) -> None:
    """Raise a `UserError` if `--fit` asks for another size in a recipe that has its values without a fit."""
    sides = [math.isqrt(level.pixels) for level in draft.resolve().levels.values()]
    if asked not in ("auto", "off") and not (asked.isdecimal() and _has_size(sides, int(asked))):
        what = "this home keeps the recipe as it last ran, without the rules for another size"
        raise UserError(what, "--fit", "Leave it out, or use a new home")


def _has_size(sides: Iterable[int], pixels: int) -> bool:
    # With several aspect ratios, the largest image has a little more than the square's pixels.
    return any(pixels <= side < 1.2 * pixels for side in sides)


def describe_fit(draft: Draft, recipe: Recipe) -> str:
    """Return the message that says what a recipe was fitted to and why, or "" if it has no fit."""
    if draft.fit_problem:
        return "fit: provisional, because the cluster's machines are not known. A run would not start"
    fit, section = draft.layers.fit, draft.fit_section
    if fit is None:
        is_frozen = draft.layers.file.is_frozen
        return f"fit: this home keeps {recipe.name} as it last ran, with the settings of that run" * is_frozen
    if fit.parts and (key := draft.find_changed(section.assumes)):
        return f"fit: off, since you set {key}, from which its values are derived"
    if not section.pixels:
        # Rules without conditions are a part of the recipe, and say nothing about the machine or the data.
        is_fixed = fit.parts and all(one.when == FitConditions() for one in section.rules.values())
        note = f"fit: {fit.reason}. To change it: --fit auto or off{_describe_growth(draft, fit)}"
        return "" if is_fixed else note
    sides = {math.isqrt(level.pixels) for level in recipe.levels.values()}
    is_kept = fit.pixels is None or _has_size(sides, fit.pixels)
    size = f"{fit.pixels} pixels" if fit.pixels else "off"
    size += "" if is_kept else ", but you have changed the level"
    options = f"--fit {', '.join(map(str, section.pixels))}, auto or off"
    note = "\n".join([*describe_choice(draft), f"fit: {size}; {fit.reason}. To change it: {options}"])
    note += _describe_growth(draft, fit) + ("" if section.needs else _describe_base(draft, fit))
    fitted = {key: one for values in fit.parts.values() for key, one in values.items()}
    if (views := recipe.tokens.views) and fitted.get(key := "tokens.views.count") == views.count:
        note += f"\nfit: {views.count} views, since an image is read no more often. "
        note += f"To change it: --set {key}=NUMBER"
    if keys := [key for key in recipe.list_bf16_keys() if key in fitted and cpu_has_bf16()]:
        note += f"\nfit: bf16, since the CPU has instructions for it. To change it: {advise_fp32(keys)}"
    without_raft = [
        name for name in fit.parts if name in section.rules and section.rules[name].when.raft_unavailable
    ]
    if without_raft and recipe.sources.video and recipe.curation.video.flow.kind == "dis":
        note += (
            "\nfit: RAFT's weights cannot be downloaded, so DIS measures the motion in videos. "
            "To use a file: --set curation.video.flow.weights=FILE"
        )
    if section.needs:
        return "\n".join([note, *_describe_needs(section.needs, fit, recipe)])
    if recipe.tokenizer.is_frozen:
        return note
    return f"{note}\nfor photographs, --recipe photos gives far better images"


def _describe_needs(needs: RecipeNeeds, fit: Fit, recipe: Recipe) -> Iterator[str]:
    """Yield the lines that name the fit's models, and a warning if the data or the hardware is too small."""
    if model := recipe.model.pretrained:
        yield f"fit: starts from {model}. To change it: --set model.pretrained=NAME"
    if captioner := getattr(recipe.vlm, "model", None):
        yield f"fit: missing captions come from {captioner}. To change it: --set vlm.model=NAME"
    records = count_records(recipe)
    lacks = [f"about {records:,.0f} records"] if 0 < records < needs.min_records else []
    lacks += [] if fit.gpus or recipe.device == "cuda" else ["no GPU"]
    if lacks:
        yield (
            f"warning: {recipe.name} needs a GPU and about {needs.min_records:,} records, but you have "
            f"{' and '.join(lacks)}. The run will work, but its images will be poor. {needs.instead}"
        )


def _describe_base(draft: Draft, fit: Fit) -> str:
    """Return a further line of the fit's message if one of its rules names a base model, and otherwise ""."""
    for name, values in fit.parts.items():
        if model := values.get("model.pretrained"):
            if key := draft.left_out.get(name):
                return f"\nfit: does not continue the model {model}, since you changed {key}"
            return f"\nfit: continues the model {model}. To train from scratch: --set model.pretrained=null"
    return ""


def _describe_growth(draft: Draft, fit: Fit) -> str:
    """Return a further line of the fit's message if batches had to grow for the GPUs, and otherwise ""."""
    applied = {key for name, values in fit.parts.items() if name not in draft.left_out for key in values}
    grown = [
        f"{key.rpartition('.')[0]} {factor:.3g}x"
        for key, factor in fit.growth.items()
        if key in applied and not draft.find_changed([key])
    ]
    if not grown:
        return ""
    return (
        f"\nfit: to give every worker the same work, batches are larger than on one GPU: {', '.join(grown)}. "
        "The learning rates are the same"
    )


def _find_chosen_size(draft: Draft) -> str:
    """Return the `--fit` that chose between two recipes, if the draft's recipe accepts it, or else `auto`."""
    size = draft.layers.choice.size if draft.layers.choice else None
    return size if size and size in ("off", *map(str, draft.fit_section.pixels)) else "auto"


def _find_stored_key(draft: Draft) -> str:
    """Return the hash of the `fit` section that the home's recipe had before the present command."""
    layers = draft.known.find_layers(recipe_id(draft.stored.recipe)) if draft.stored else None
    return Draft(draft.home, layers or draft.layers).fit_key


def _reopen(stored: Workspace) -> Workspace:
    """Return a home's stored recipe with its fit. It is not resolved again, so its base model may be gone."""
    layers = stored.find_layers()
    recipe = anchor_recipe(stored.recipe, stored.recipe_path, stored.home, stored)
    return Workspace(stored.home, recipe, layers.fit if layers else None)


def _require_stages(draft: Draft) -> None:
    """Raise a `UserError` if a rule of the fit names a stage or a level that the recipe's file lacks."""
    for name, values in draft.layers.fit.parts.items() if draft.layers.fit else ():
        for section, own, *_ in (key.split(".") for key in values if key.startswith(("stages.", "levels."))):
            known = draft.written.get(section)
            if isinstance(known, dict) and own not in known:
                what = f"fit.rules.{name} sets {section}.{own}, which the recipe does not have"
                raise UserError(what, draft.locate(f"fit.rules.{name}"), f"Use one of {', '.join(known)}")
