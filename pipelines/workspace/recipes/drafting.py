"""Collect the layers of the recipe that a command should use, and resolve them into a `Workspace`.

The recipe is a YAML file, a shipped recipe, or a recipe that is stored in the home. `start_draft` collects
its layers and `finish_draft` resolves them. In between, `fit.py` can add the layers of the fit and the base
model.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from nextscale.assets.home.history.fit import Fit
from nextscale.assets.home.history.layers import HomeLayers, Layers, RecipeFile, freeze_recipe, read_layers
from nextscale.assets.home.history.recipes import read_archived, recipe_id
from nextscale.assets.home.home_file import read_home_file
from nextscale.infra.config import yaml_model
from nextscale.infra.config.settings import resolve_home
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.notices import Notice, warn
from nextscale.jobs.common.fingerprints.baseline import list_changed_defaults
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.includes import SHIPPED as SHIPPED
from nextscale.jobs.common.recipe.includes import find_whole_include, read_included
from nextscale.jobs.common.recipe.includes import list_shipped_files as list_shipped_files
from nextscale.jobs.common.recipe.merge import Setting, is_within, overlaps
from nextscale.pipelines.workspace.home import Workspace, _find_stored, resume
from nextscale.pipelines.workspace.recipes.anchoring import find_anchors
from nextscale.pipelines.workspace.recipes.file_settings import list_contested_settings, list_file_settings
from nextscale.pipelines.workspace.recipes.layer_matching import match_recipe
from nextscale.pipelines.workspace.recipes.plugin_trust import trust_named_plugins
from nextscale.pipelines.workspace.recipes.recipe_choice import follow_settings, open_choice
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.recipe_values import require_key

_EDITED = "a change of the stored recipe"
"""The origin of a value that the stored recipe has although its layers do not give it."""

_UNFITTED = "this home began without a fit"


def shipped_recipes() -> Iterator[str]:
    """Return the names of the recipes that come with the package, in alphabetical order."""
    return iter(list_shipped_files())


def draft(home: str | None, recipe: str | None, overrides: list[str] | None = None) -> Workspace:
    """Read a recipe, apply the overrides, and return it as a `Workspace` without storing it in the home.

    The recipe's sources do not have to exist yet. No fit is chosen, so a recipe's file runs as it is written.

    Args:
        home: a folder or `s3://bucket/prefix`. Default: `$NEXTSCALE_HOME`, else `./.nextscale`.
        recipe: a YAML file, or the name of a shipped recipe. Default: the recipe stored in the home.
        overrides: `dotted.key=value` settings that override the file.

    Raises:
        UserError: the recipe cannot be read or is invalid.
    """
    started = start_draft(home, recipe, overrides or ())
    if started.is_named and (choice := started.layers.choice):
        choice = choice.model_copy(update={"size": "off", "continues": False, "reason": _UNFITTED})
        started = started.with_layers(choice=choice)
        started = started.with_known(choices={choice.key: choice} | started.known.choices)
    started = follow_settings(started)
    if started.is_named and started.fit_section.has_choices:
        # A later run with the fit would otherwise train again.
        unfitted = {started.fit_key: Fit(pixels=None, reason=_UNFITTED)}
        started = started.with_known(fits=unfitted | started.known.fits)
    return finish_draft(started)


def begin(home: str | None, recipe: str | None, overrides: list[str] | None = None) -> Workspace:
    """Read a recipe, apply the overrides, store it as the home's current recipe, and return the workspace.

    Arguments and errors are as for `draft`.
    """
    workspace = draft(home, recipe, overrides)
    workspace.keep_recipe()
    return workspace


def adopt_recipe(home: str, recipe: Recipe, origin: str) -> Workspace:
    """Make a complete recipe the home's current one. Its changes become settings with the given origin.

    No plug-in becomes trusted, because the user has not named the recipe's file.
    """
    matched = _move_to(start_draft(home, None), recipe, origin)
    workspace = Workspace(matched.home, recipe, layers=_record_layers(matched, recipe))
    workspace.keep_recipe()
    return workspace


def start_draft(
    home: str | None, recipe: str | None, overrides: Sequence[str] = (), unset: Sequence[str] = ()
) -> Draft:
    """Collect the layers of a recipe, and the settings of the present command.

    A recipe that is named starts from its file. Otherwise the draft starts from the home's layers, with the
    settings of earlier commands.

    Args:
        recipe: a YAML file, the name of a shipped recipe, or the id of a recipe in the home's history.
        overrides: `dotted.key=value` settings.
        unset: the dotted keys whose earlier settings are taken back.

    Raises:
        UserError: there is no such recipe, or an override is malformed.
    """
    place, given = resolve_home(home), [Setting.parse(one) for one in overrides]
    stored = resume(home) if recipe is None else _find_stored(place)
    known = read_layers(place) or HomeLayers()
    archived = _find_archived(stored, recipe) if stored and recipe else None
    if recipe is not None and archived is None:
        if unset:
            raise UserError("a named recipe starts without earlier settings", "--unset", "Leave out --recipe")
        started = _start_from_file(place, recipe, stored, known, given)
        return replace(started, given=[*started.given, *given])
    assert stored is not None
    started = _restore(stored, known)
    if archived:
        started = _move_to(started, archived, f"the recipe {recipe}")
    for key in unset:
        started = started.with_layers(settings=_take_back(started.layers.settings, key, stored.recipe))
    anchors = [one for one in started.anchors if not any(overlaps(one.key, new.key) for new in given)]
    return replace(started, given=given, anchors=anchors)


def finish_draft(finished: Draft) -> Workspace:
    """Resolve a draft into a workspace, with the layers that `Workspace.keep_recipe` will store.

    Raises:
        UserError: the recipe is invalid.
    """
    recipe = finished.resolve(warns=True)
    trust_named_plugins(finished, recipe)
    layers = _record_layers(finished, recipe)
    return Workspace(
        finished.home, recipe, finished.layers.fit, layers=layers, fit_problem=finished.fit_problem
    )


def _start_from_file(
    home: str, recipe: str, stored: Workspace | None, known: HomeLayers, given: Sequence[Setting]
) -> Draft:
    """Start a draft from a user's file, or from a shipped recipe as the home first ran it.

    The draft's `given` has the values of a user's file that outrank an included recipe and its fit.
    """
    files = list_shipped_files()
    if recipe in files:  # A shipped recipe takes precedence over a file of the same name.
        shipped, path = recipe, str(files[recipe])
    elif os.path.isfile(path := recipe):
        is_shipped = Path(path).resolve() in (one.resolve() for one in files.values())
        shipped = Path(path).name * is_shipped
    else:
        names = sorted(files, key=lambda name: files[name].parent != SHIPPED)
        fix = f"Use a YAML file, or the name of a shipped recipe: {', '.join(names)}"
        raise UserError("no such recipe", recipe, fix)
    name = next((f"name={one.value}" for one in reversed(given) if one.key == "name" and shipped), "")
    shipped = name if name in known.shipped else shipped
    file = known.shipped.get(shipped) or (_read_installed(path) if shipped else read_recipe_file(path, known))
    if base := find_whole_include(file.text, file.path):
        started = _start_from_file(home, base, stored, known, given)
        return replace(started, given=list_file_settings(file, started.written), including_file=file)
    started = Draft(
        home, Layers(file=file), stored=stored, known=known, home_file=read_home_file(home), is_named=True
    )
    if shipped:
        started = started.with_known(shipped={shipped: file} | known.shipped)
    else:
        started = replace(started, given=list_contested_settings(started))
    return open_choice(replace(started, is_own_file=not shipped), _read_shipped)


def _read_shipped(name: str) -> RecipeFile | None:
    """Return the installed file of a shipped recipe, or None if there is no recipe of that name."""
    path = list_shipped_files().get(name)
    return _read_installed(str(path)) if path else None


def _read_installed(path: str) -> RecipeFile:
    """Read a shipped recipe's file, together with the current defaults, on which its text relies."""
    return read_recipe_file(path).model_copy(update={"defaults": list_changed_defaults()})


def read_recipe_file(path: str, known: HomeLayers | None = None) -> RecipeFile:
    """Read a recipe's file and the shipped recipes that it includes.

    Args:
        known: a home's layers. If the home runs this file, the recipes that it has included are kept.

    Raises:
        UserError: the file cannot be read, or its `include` is invalid.
    """
    text, current = yaml_model._read(path), known.current if known else None
    kept = current.file.included if current and current.file.path == storage.absolute(path) else None
    included = read_included(text, path, kept)
    return RecipeFile(path=path, text=text, included=included)


def _restore(stored: Workspace, known: HomeLayers) -> Draft:
    """Return the draft that gives the home's stored recipe, even if that recipe was edited since."""
    layers = known.find_layers(recipe_id(stored.recipe))
    layers, home_file = layers or freeze_recipe(stored.home, stored.recipe), read_home_file(stored.home)
    started = Draft(stored.home, layers, stored=stored, known=known, home_file=home_file)
    anchors = find_anchors(started.merged.values, stored.recipe)
    return match_recipe(replace(started, anchors=anchors), stored.recipe, _EDITED)


def _move_to(started: Draft, recipe: Recipe, origin: str) -> Draft:
    """Change the draft of the home's stored recipe so that it gives another of the home's recipes."""
    assert started.stored is not None
    if recipe.name != started.stored.recipe.name:  # The layers of another recipe would explain nothing.
        started = replace(started, layers=freeze_recipe(started.home, recipe), anchors=())
    return match_recipe(started, recipe, origin)


def _find_archived(stored: Workspace, name: str) -> Recipe | None:
    """Return the recipe with an id in the home's history, or None if `name` is no such id."""
    is_id = re.fullmatch("[0-9a-f]{16}", name) and not os.path.isfile(name)
    recipe = read_archived(stored.home, name) if is_id else None
    # A recipe's id does not cover the forgotten samples, so the archived list may be out of date.
    return recipe and recipe.model_copy(update={"forgotten": stored.recipe.forgotten})


def _take_back(settings: Sequence[Setting], key: str, recipe: Recipe) -> list[Setting]:
    """Return the user's settings without those at a dotted key or in its section.

    A key without a setting is only a warning, so that an interrupted command can be run again.

    Raises:
        UserError: the key is misspelt, or is only a part of an earlier setting.
    """
    left, keys = [one for one in settings if not is_within(one.key, key)], [one.key for one in settings]
    if len(left) < len(settings):
        return left
    if whole := next((one for one in keys if is_within(key, one)), None):
        raise UserError(f"{key!r} was set as a part of {whole!r}", "--unset", f"Use --unset {whole}")
    if "=" in key or difflib.get_close_matches(key, keys) or any(one.endswith(f".{key}") for one in keys):
        require_key(recipe, key, "--unset", keys)
    warn(Notice(f"--unset {key}: there is no such setting. Your settings: {', '.join(keys) or 'none'}"))
    return left


def _record_layers(finished: Draft, recipe: Recipe) -> HomeLayers:
    """Return what the home should store as its layers once it has the draft's recipe."""
    known, file = finished.known, finished.layers.file
    file = file.model_copy(update={"path": storage.absolute(file.path)})
    layers = finished.layers.with_settings(finished.given)
    layers = layers.model_copy(update={"file": file, "recipe": recipe_id(recipe)})
    if layers == known.current:
        return known
    previous = known.find_layers(recipe_id(finished.stored.recipe)) if finished.stored else None
    return known.model_copy(update={"current": layers, "previous": previous})
