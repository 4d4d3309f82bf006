"""Collect the layers of the recipe that a command should use into a `Draft`.

The recipe is a YAML file, a shipped recipe, or a recipe that is stored in the home.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from nextscale.assets.home.history.fit import Fit
from nextscale.assets.home.history.layers import (
    FORMAT,
    Choice,
    HomeLayers,
    Layers,
    RecipeFile,
    freeze_recipe,
    read_layers,
)
from nextscale.assets.home.history.recipes import read_archived, recipe_id
from nextscale.assets.home.home_file import read_home_file
from nextscale.infra.config import yaml_model
from nextscale.infra.config.settings import resolve_home
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.notices import Notice, warn
from nextscale.jobs.common.fingerprints.baseline import list_changed_defaults
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.defaults import find_default
from nextscale.jobs.recipe.includes import SHIPPED as SHIPPED
from nextscale.jobs.recipe.includes import find_whole_include, read_included
from nextscale.jobs.recipe.includes import list_shipped_files as list_shipped_files
from nextscale.jobs.recipe.merge import (
    Setting,
    drop_replaced,
    get_value,
    is_within,
    make_settings,
    overlaps,
)
from nextscale.pipelines.workspace.home import Workspace, _find_stored, resume
from nextscale.pipelines.workspace.recipes.anchoring import find_anchors
from nextscale.pipelines.workspace.recipes.file_settings import (
    list_contested_settings,
    list_file_settings,
    merge_edited_file,
)
from nextscale.pipelines.workspace.recipes.fit_rules import ASKED
from nextscale.pipelines.workspace.recipes.layer_matching import match_recipe
from nextscale.pipelines.workspace.recipes.recipe_choice import list_candidates
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.recipe_values import require_key

_EDITED = "a change of the stored recipe"
"""The origin of a value that the stored recipe has although its layers do not give it."""

_KEPT = "the home's earlier recipe"

UNFITTED = "this home began without a fit"


def shipped_recipes() -> Iterator[str]:
    """Return the names of the recipes that come with the package, in alphabetical order."""
    return iter(list_shipped_files())


def adopt_recipe(home: str, recipe: Recipe, origin: str) -> Workspace:
    """Make a complete recipe the home's current one. Its changes become settings with the given origin.

    No plug-in becomes trusted, because the user has not named the recipe's file.
    """
    matched = _move_to(start_draft(home, None), recipe, origin)
    workspace = Workspace(matched.home, recipe, layers=record_layers(matched, recipe))
    workspace.keep_recipe()
    return workspace


def start_draft(
    home: str | None,
    recipe: str | None,
    overrides: Sequence[str] = (),
    unset: Sequence[str] = (),
    asked: str | None = None,
    follows_file: bool = False,
) -> Draft:
    """Collect the layers of a recipe, and the settings of the present command.

    A recipe that is named starts from its file. Otherwise the draft starts from the home's layers, with the
    settings of earlier commands.

    Args:
        home: a folder or `s3://bucket/prefix`. Default: `$NEXTSCALE_HOME`, else `./.nextscale`.
        recipe: a YAML file, the name of a shipped recipe, or the id of a recipe in the home's history.
        overrides: `dotted.key=value` settings.
        unset: the dotted keys whose earlier settings are taken back.
        asked: the value of `--fit`, with which a new fit replaces the stored one.
        follows_file: whether to apply the edits of the user's file that the home runs, if no recipe is named.

    Raises:
        UserError: there is no such recipe, or an override is malformed.
    """
    place, given = resolve_home(home), [Setting.parse(one) for one in overrides]
    if empty := next((one for one in given if not one.text.strip()), None):
        raise UserError(
            f"{empty.key} has no value", empty.origin, f'Write {empty.key}=null, or "" for no text'
        )
    stored = resume(home) if recipe is None else _find_stored(place)
    known = read_layers(place) or HomeLayers()
    archived = _find_archived(stored, recipe) if stored and recipe else None
    if recipe is not None and archived is None:
        if unset:
            raise UserError("a named recipe starts without earlier settings", "--unset", "Leave out --recipe")
        draft = _start_from_file(place, recipe, stored.recipe if stored else None, known, given)
    else:
        assert stored is not None
        draft = _restore(stored, known)
        draft = _move_to(draft, archived, f"the recipe {recipe}") if archived else draft
        draft = _apply_file_edits(draft) if follows_file and recipe is None else draft
        for key in unset:
            draft = draft.with_layers(settings=_take_back(draft.layers.settings, key, stored.recipe))
    draft = _keep_schedule(add_settings(draft, given))
    return _drop_fit(draft, asked) if asked else draft


def add_settings(draft: Draft, settings: Sequence[Setting]) -> Draft:
    """Return a draft with more settings of the present command."""
    anchors = [one for one in draft.anchors if not any(overlaps(one.key, new.key) for new in settings)]
    return replace(draft, given=[*draft.given, *settings], anchors=anchors)


def record_layers(draft: Draft, recipe: Recipe) -> HomeLayers:
    """Return what the home should store as its layers once it has the draft's recipe."""
    known, file, choice = draft.known, draft.layers.file, draft.layers.choice
    changes = {
        "file": file.model_copy(update={"path": storage.absolute(file.path)}),
        # A recipe without image sizes is not called fitted if none of its rules holds.
        "fit": draft.fit if draft.fit_section.pixels or draft.parts else None,
        "settings": drop_replaced(draft.settings),
        "recipe": recipe_id(recipe),
    }
    if (layers := draft.layers.model_copy(update=changes)) == known.current:
        return known
    previous = known.find_layers(recipe_id(draft.before)) if draft.before else None
    choices = known.choices | ({choice.key: choice} if choice else {})
    return known.model_copy(
        update={"format": FORMAT, "current": layers, "previous": previous, "choices": choices}
    )


def _keep_schedule(draft: Draft) -> Draft:
    """Give a named recipe the home's `nightly`, unless it has its own. Dagster leaves the schedule on."""
    if not (draft.is_named and draft.before) or "nightly" in draft.unfitted.values:
        return draft
    times = draft.before.nightly.model_dump(mode="json", exclude_defaults=True)
    return draft.with_layers(settings=make_settings({f"nightly.{k}": one for k, one in times.items()}, _KEPT))


def _drop_fit(draft: Draft, asked: str) -> Draft:
    """Remove the decisions that `--fit` makes again.

    A command with `--fit SIZE` that is repeated on a cluster keeps its fit. Otherwise a node that has left or
    joined would change the batches, and so restart the trainings.
    """
    if choice := draft.layers.choice:
        size = asked if asked != "auto" else None
        draft = draft.with_layers(choice=Choice(key=choice.key, section=choice.section, size=size))
    dropped = {one.fit_key for one in list_candidates(draft) if not _is_repeated(one, asked)}
    fits = {key: fit for key, fit in draft.known.fits.items() if key not in dropped}
    return replace(draft.with_known(fits=fits), asked=asked)


def _is_repeated(draft: Draft, asked: str) -> bool:
    fit, before, values = draft.fit, draft.before, draft.merged.values
    if not (fit and before and before.runs_on_cluster and fit.on_cluster is not False):
        return False
    now = [get_value(values, key, find_default(values, key)) for key in ("launcher", "device")]
    return (
        str(fit.pixels) == asked and fit.reason.startswith(ASKED) and now == [before.launcher, before.device]
    )


def _start_from_file(
    home: str, recipe: str, before: Recipe | None, known: HomeLayers, given: Sequence[Setting]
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
    file = known.shipped.get(shipped) or (read_installed(path) if shipped else read_recipe_file(path, known))
    if base := find_whole_include(file.text, file.path):
        draft = _start_from_file(home, base, before, known, given)
        return _name_own_file(replace(draft, given=list_file_settings(file, draft.written)), file)
    draft = Draft(
        home, Layers(file=file), before=before, known=known, home_file=read_home_file(home), is_named=True
    )
    if shipped:
        return open_choice(draft.with_known(shipped={shipped: file} | known.shipped))
    return open_choice(_name_own_file(replace(draft, given=list_contested_settings(draft)), file))


def _name_own_file(draft: Draft, file: RecipeFile) -> Draft:
    """Record in a draft that the user has named a file."""
    path = storage.absolute(file.path).removeprefix(f"{os.path.dirname(draft.home)}/")
    is_stored = storage.absolute(file.path).startswith(f"{draft.home}/")
    own = None if is_stored else RecipeFile(path=path, text=file.text)
    return replace(draft, user_file=file.path).with_layers(own_file=own)


def find_edited_file(home: str, layers: Layers | None) -> str | None:
    """Return the path of the user's file that a home runs, if it exists and its text has changed since."""
    if layers is None or (own := layers.own_file) is None:
        return None
    path = os.path.join(os.path.dirname(home), own.path)
    return path if os.path.isfile(path) and yaml_model._read(path) != own.text else None


def _apply_file_edits(draft: Draft) -> Draft:
    """Read the user's file again if it was edited. Earlier settings stay, except where the edit sets a value.

    The file's values count as earlier settings, so they make no plug-in trusted: a home may name any path.
    """
    if not ((own := draft.layers.own_file) and (path := find_edited_file(draft.home, draft.layers))):
        return draft
    fresh = _start_from_file(draft.home, path, draft.before, draft.known, ())
    settings = merge_edited_file(
        own, RecipeFile(path=path, text=yaml_model._read(path)), draft.layers.settings
    )
    fresh = fresh.with_layers(settings=[*fresh.given, *settings])
    return replace(fresh, given=(), anchors=draft.anchors, is_named=False)


def open_choice(draft: Draft) -> Draft:
    """Replace a file with `fit.choose` by its recipe that trains from scratch, until the choice is made.

    Raises:
        UserError: the file has further keys, or names a recipe that is not shipped.
    """
    if get_value(draft.written, "fit.choose") is None or not (section := draft.fit_section.choose):
        return draft
    if others := sorted({*draft.written, *draft.written["fit"]} - {"format", "name", "fit", "choose"}):
        fix = f"Use --set, or edit a copy of {section.base}.yaml or {section.scratch}.yaml"
        raise UserError(f"a file with fit.choose cannot set {others[0]}", draft.locate("fit.choose"), fix)
    files, installed = dict(draft.known.shipped), list_shipped_files()
    for name in (name for name in (section.base, section.scratch) if name not in files):
        if name not in installed:
            raise UserError(f"no recipe {name!r} is shipped", draft.locate("fit.choose"), "Check the name")
        files[name] = read_installed(str(installed[name]))
    choice = draft.known.choices.get(draft.fit_key) or Choice(key=draft.fit_key, section=section)
    return draft.with_known(shipped=files).with_layers(file=files[section.scratch], choice=choice)


def read_installed(path: str) -> RecipeFile:
    """Read a shipped recipe's file, together with the current defaults, on which its text relies."""
    return read_recipe_file(path).model_copy(update={"defaults": list_changed_defaults()})


def read_recipe_file(path: str, known: HomeLayers | None = None) -> RecipeFile:
    """Read a recipe's file and the shipped recipes that it includes.

    Args:
        known: a home's layers. If the home runs this file, the recipes that it has included are kept.

    Raises:
        UserError: the file cannot be read, a key has no value, or its `include` is invalid.
    """
    text, current = yaml_model._read(path), known.current if known else None
    yaml_model.refuse_empty_values(text, path)
    kept = current.file.included if current and current.file.path == storage.absolute(path) else None
    included = read_included(text, path, kept)
    return RecipeFile(path=path, text=text, included=included)


def _restore(stored: Workspace, known: HomeLayers) -> Draft:
    """Return the draft that gives the home's stored recipe, even if that recipe was edited since."""
    home, recipe = stored.home, stored.recipe
    layers = known.find_layers(recipe_id(recipe)) or freeze_recipe(home, recipe)
    draft = Draft(home, layers, before=recipe, known=known, home_file=read_home_file(home))
    with suppress(UserError):  # If the `fit` section is invalid, no layers give the recipe.
        if draft.fit_section.has_choices and (layers.fit or draft.parts or not draft.fit):
            draft = draft.with_fit(layers.fit or Fit(pixels=None, reason=UNFITTED))
        draft = replace(draft, anchors=find_anchors(draft.merged.values, recipe))
    return match_recipe(draft, recipe, _EDITED)


def _move_to(draft: Draft, recipe: Recipe, origin: str) -> Draft:
    """Change the draft of the home's stored recipe so that it gives another of the home's recipes."""
    if draft.before and recipe.name != draft.before.name:  # Another recipe's layers would explain nothing.
        draft = replace(draft, layers=freeze_recipe(draft.home, recipe), anchors=())
    return match_recipe(draft, recipe, origin)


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
