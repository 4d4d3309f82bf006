"""Adapt the shipped recipes `folder`, `photos` and `finetune` to a home's data, model and machine.

A *fit* is a list of overrides that are applied to the recipe's file before the user's own overrides. The fit
of `folder` or `photos` is chosen once and stored in the home, so new images, another machine or a later
release do not change it. A home that began without a fit runs the file as it is written.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from pydantic_core import to_jsonable_python

from nextscale.assets.home.history.fit import Fit, find_fit, has_run_without_fit
from nextscale.infra.errors import UserError
from nextscale.infra.settings import resolve_home
from nextscale.infra.yaml_model import _parse_override_value, _split
from nextscale.jobs.models.finetune_defaults import FILE as FINETUNE_FILE
from nextscale.jobs.recipe import Recipe, read_recipe
from nextscale.jobs.recipe.added_stages import DEFAULT_HELD_OUT
from nextscale.pipelines.compat.shipped_recipes import select_recipe_file
from nextscale.pipelines.workspace import fit_photos
from nextscale.pipelines.workspace.drafting import SHIPPED, draft
from nextscale.pipelines.workspace.fit_choice import FITTED_HELD_OUT, LEVEL, YIELDS_TO, choose, find_empty_fit
from nextscale.pipelines.workspace.fit_finetune import (
    FINETUNE,
    flatten_override,
    for_model,
    for_sources,
    padded,
)
from nextscale.pipelines.workspace.home import Workspace, _find_stored

FOLDER = "folder"
FITTED = (FOLDER, fit_photos.PHOTOS)


def draft_with_fit(
    home: str | None,
    recipe: str | None,
    overrides: Sequence[str] | None = None,
    asked: str | None = None,
    downloads: bool = False,
    has_gpu: bool | None = None,
) -> Workspace:
    """Load a recipe with its fit: the overrides that adapt it to the user's images and machine.

    The home's stored fit is used, and a new home gets a new fit. As with `draft`, the recipe is not stored.

    Args:
        asked: the value of `--fit`. If it is given, a new fit replaces the stored one.
        downloads: whether a published encoder may be downloaded to check that it is available.
        has_gpu: whether a new fit is for a machine with a GPU. By default, it is for this machine.

    Raises:
        UserError: the recipe is invalid, or `--fit` conflicts with the recipe or with an override.
    """
    place, own = resolve_home(home), list(overrides or ())
    stored = _find_stored(place)
    resumed = stored.recipe if recipe is None and stored and stored.recipe.name in FITTED else None
    name = resumed.name if resumed else str(recipe)
    if name not in FITTED:
        if asked:
            raise UserError(
                "only the recipes `folder` and `photos` can be fitted", "--fit", "Add --recipe folder"
            )
        if recipe == FINETUNE or (recipe is None and own and stored and stored.recipe.name == FINETUNE):
            return _draft_finetuning(home, recipe, own, stored.recipe if stored else None)
        return draft(home, recipe, own)
    fit = find_fit(place, name)
    yielded = _find_disabled_parts([*(_list_model_overrides(resumed) if resumed and asked else ()), *own])
    if LEVEL in yielded and asked not in (None, "off"):
        raise UserError(f"cannot be combined with {yielded[LEVEL]}", "--fit", "Leave one of them out")

    before: list[str] = []
    if fit and resumed:  # The stored recipe already contains the fit's values.
        written = read_recipe(str(select_recipe_file(SHIPPED, name, stored)))
        before = _undo_fit(fit.settings_of(fit.parts if asked else yielded), resumed, written)
    is_new = fit is None and LEVEL not in yielded and not has_run_without_fit(place, name)
    holds_out = asked != "off" and (asked or is_new or (fit and "held_out" in fit.parts))
    if name == FOLDER and holds_out and LEVEL not in yielded:
        own = [*_as_overrides(_align_held_out(own, resumed)), *own]
    if asked or is_new:
        unfitted = draft(home, recipe, [*before, *own]).recipe
        if has_gpu is not None and unfitted.device == "auto":
            unfitted = unfitted.model_copy(update={"device": "cuda" if has_gpu else "cpu"})
        fit = _choose(name, unfitted, asked or "auto", downloads)
    if fit and (asked or not resumed):
        before += _as_overrides(fit.settings_of(part for part in fit.parts if part not in yielded))
    # The stored recipe may no longer match its fit, so a run that only resumes it prints no note.
    note = _describe_fit(name, fit, yielded) if asked or before or not resumed else ""
    return replace(draft(home, recipe, [*before, *own]), fit=fit, fit_note=note, fitted_recipe=name)


def _draft_finetuning(
    home: str | None, recipe: str | None, own: list[str], stored: Recipe | None
) -> Workspace:
    """Load the recipe `finetune` with the settings that its model recommends, except those the user set."""
    resumed = None if recipe else stored
    sources = for_sources(own, stored, resumes=not recipe)
    own = [
        *_as_overrides(sources),
        *(one for one in own if "sources.t2i" not in sources or one != "sources.t2i=null"),
    ]
    plain = draft(home, recipe, own)
    suited = for_model(plain.recipe)
    if suited:
        _check_recommended(home, recipe, suited, own, f"{plain.recipe.model.pretrained}/{FINETUNE_FILE}")
    if resumed and for_model(resumed) != suited:
        keys = {**for_model(resumed), **suited}
        old, new = (
            {key: _read_value(_read_shipped_finetune(one, home), key) for key in keys} | for_model(one)
            for one in (resumed, plain.recipe)
        )
        suited = {key: new[key] for key in keys if _read_value(resumed, key) == old[key]}
    elif resumed:
        suited = {}
    if any(one.startswith("replay") for one in own):
        suited.pop("replay.share", None)
    if not any(one.startswith("levels") for one in own) and not (
        resumed and resumed.levels == plain.recipe.levels
    ):
        suited = suited | padded(plain.recipe, stored)
    return draft(home, recipe, [*_as_overrides(suited), *own]) if suited else plain


def _check_recommended(
    home: str | None, recipe: str | None, recommended: Mapping[str, Any], own: list[str], file: str
) -> None:
    """Raise a `UserError` that names a model's `file` if the recipe rejects one of its values."""
    try:
        draft(home, recipe, [*_as_overrides(recommended), *own])
    except UserError as error:
        fix = "Correct the file, or override the value with --set"
        raise UserError(f"the recipe rejects a recommended value ({error.what})", file, fix) from error


def _align_held_out(overrides: Iterable[str], resumed: Recipe | None) -> dict[str, float]:
    """Return extra `held_out` overrides that keep the stages' validation fractions consistent.

    No stage may hold out more than the stage before it. The user's `held_out` replaces the automatically
    chosen values, and could then conflict with the default in the recipe's file. The stage `alignment`, which
    a fit reduces to one step, gets a fraction as high as the next stage needs.
    """
    first, second = FITTED_HELD_OUT
    wanted = {}
    for name, text in map(_split, overrides):
        for key, value in flatten_override(name, _parse_override_value(text)):
            with suppress(TypeError, ValueError):  # validation reports invalid values
                if re.fullmatch(r"stages\.[^.]+\.packing\.held_out", key) and 0 <= float(value) <= 0.5:
                    wanted[key] = float(value)
    values = {}
    if wanted.get(first, DEFAULT_HELD_OUT) < DEFAULT_HELD_OUT:
        values = {second: wanted[first]}
    elif first not in wanted and max(wanted.values(), default=0) > DEFAULT_HELD_OUT:
        values = FITTED_HELD_OUT | {first: max(FITTED_HELD_OUT[first], wanted.get(second, 0))}
    # A value that the user has set in an earlier run stays.
    return {
        key: values[key] for key in values if not resumed or _read_value(resumed, key) == FITTED_HELD_OUT[key]
    }


def _read_shipped_finetune(recipe: Recipe, home: str | None) -> Recipe:
    """Read the shipped file of `finetune`, with only the model and the LoRA taken from the given recipe."""
    keys = ("model.pretrained", f"stages.{FINETUNE}.lora")
    overrides = _as_overrides({key: _read_value(recipe, key) for key in keys})
    return read_recipe(str(SHIPPED / f"{FINETUNE}.yaml"), overrides, home=resolve_home(home))


def _choose(name: str, recipe: Recipe, asked: str, downloads: bool) -> Fit:
    if name == fit_photos.PHOTOS:
        return fit_photos.choose(recipe, asked)
    return find_empty_fit(recipe, asked) or choose(recipe, asked, downloads)


def _list_model_overrides(stored: Recipe) -> list[str]:
    """Return overrides for the models that the user chose earlier, which a new fit must not replace."""
    written = read_recipe(str(SHIPPED / f"{stored.name}.yaml"))
    keys = [f"{section}.{key}" for section in ("model", "tokenizer") for key in ("preset", "pretrained")]
    return _as_overrides(
        {
            key: _read_value(stored, key)
            for key in keys
            if _read_value(stored, key) != _read_value(written, key)
        }
    )


def _find_disabled_parts(overrides: Iterable[str]) -> dict[str, str]:
    """Return the groups of automatically chosen settings (a fit's parts) that the user's overrides disable.

    Each group's name maps to the override key that disables it.
    """
    settings = (
        (name, dict(flatten_override(name, _parse_override_value(text))))
        for name, text in map(_split, overrides)
    )
    keys = [key for name, values in settings for key in (*values, f"{name}=")]
    found = {
        part: key
        for part, groups in YIELDS_TO.items()
        for key in keys
        if any(f"{key}.".startswith(f"{group}.") for group in groups)
    }
    if LEVEL in found:
        return dict.fromkeys(YIELDS_TO, found[LEVEL])
    return found


def _undo_fit(settings: Mapping[str, Any], stored: Recipe, written: Recipe) -> list[str]:
    """Return overrides that reset automatically chosen settings to the values in the recipe's file.

    Settings that the user has changed since are left alone.
    """
    unchanged = (key for key, value in settings.items() if _read_value(stored, key) == value)
    return _as_overrides({key: _read_value(written, key) for key in unchanged})


def _read_value(recipe: Recipe, key: str) -> Any:
    """Return the value at a dotted key as JSON data without nulls, or None if the key does not exist."""
    node: Any = recipe
    for name in key.split("."):
        node = node.get(name) if isinstance(node, dict) else getattr(node, name, None)
    return to_jsonable_python(node, exclude_none=True)


def _as_overrides(settings: Mapping[str, Any]) -> list[str]:
    return [f"{key}={json.dumps(value)}" for key, value in settings.items()]


def _describe_fit(name: str, fit: Fit | None, yielded: Mapping[str, str]) -> str:
    if LEVEL in yielded:
        return f"fit: off, since you set {yielded[LEVEL]}: the recipe runs as it is written"
    if fit is None:
        return (
            "fit: off, as when this home was created. With --fit auto, it trains a smaller model in minutes"
        )
    size = f"{fit.pixels} pixels" if fit.pixels else "off"
    note = (
        f"fit: {size}; {fit.reason}. To change it: --fit {'32, 64, ' * (name == FOLDER)}128, 256, auto or off"
    )
    return note + "\nfor photographs, --recipe photos gives far better images" * (name == FOLDER)
