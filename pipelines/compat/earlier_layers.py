"""Infer the layers of a home from before release 0.5.0, which stored only its recipes and its fits.

This is the only code that works out a home's age. Once the home has stored its layers, it is not called
again.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml
from pydantic import ValidationError

from nextscale.assets.compat.legacy_recipe import LEGACY_RECIPE
from nextscale.assets.home.history.fit import Fit
from nextscale.assets.home.history.layers import HomeLayers, Layers, RecipeFile
from nextscale.assets.home.history.recipes import CURRENT, HISTORY, recipe_id
from nextscale.infra.config.safe_yaml import load_stored
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.common.recipe.merge import make_settings
from nextscale.pipelines.compat.earlier_defaults import KEPT
from nextscale.pipelines.compat.shipped_recipes import EARLIER_RECIPES, read_earlier_recipe
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

_FIT_FILES = {"folder": "recipes/fit.json", "photos": "recipes/fit-photos.json"}
_UNFITTED = Fit(pixels=None, reason="this home began without a fit")


def infer_layers(home: str, stored: Workspace | None, folder: Path) -> HomeLayers:
    """Return the shipped files and fits that a home has run, as they were then. A new home has none.

    The layers of the stored recipe lack the user's settings, which `match_recipe` finds.

    Args:
        stored: the home with its stored recipe, or None if it has none.
        folder: the folder of the shipped recipes.

    Raises:
        UserError: the file of a fit is damaged.
    """
    fits = {name: fit for name in _FIT_FILES if (fit := _read_fit(home, name))}
    stages = _read_earlier_stages(home)
    names = (stages.keys() | fits.keys()) & set(EARLIER_RECIPES)
    # Before release 0.2.0, a home kept only its last recipe. Tokens at the level of `folder` show an earlier
    # run.
    if (stages or not stored) and _has_tokens_of_folder(home):
        names.add("folder")
    fits = dict.fromkeys(names & _FIT_FILES.keys(), _UNFITTED) | fits
    if others := [own for name, own in stages.items() if name not in EARLIER_RECIPES]:
        # `--set name=...` has renamed such a recipe, if it was a shipped one.
        names |= {
            one for one in EARLIER_RECIPES if list(_draft(home, folder, one).written["stages"]) in others
        }
    drafts = {name: _draft(home, folder, name, stored) for name in sorted(names)}
    shipped = {name: draft.layers.file for name, draft in drafts.items()}
    # A shipped file that was named by its path ran without a fit.
    shipped |= {f"{name}.yaml": _without_fit(read_earlier_recipe(folder, name, None)) for name in drafts}
    current = None
    if stored and stored.recipe.format < 3 and (name := stored.recipe.name) in drafts:
        current = Layers(
            file=shipped[name], fit=fits.get(name), recipe=recipe_id(stored.recipe), is_inferred=True
        )
    return HomeLayers(
        current=current, shipped=shipped, fits={drafts[name].fit_key: fits[name] for name in fits}
    )


def _draft(home: str, folder: Path, name: str, stored: Workspace | None = None) -> Draft:
    recipe = stored.recipe if stored and stored.recipe.name == name else None
    return Draft(home, Layers(file=read_earlier_recipe(folder, name, recipe)))


def _without_fit(file: RecipeFile) -> RecipeFile:
    return file.model_copy(update={"kept": make_settings({"fit": None}, KEPT)})


def _has_tokens_of_folder(home: str) -> bool:
    return any(one.endswith("--256") for one in storage.list_folders(storage.join(home, "tokens/t2i")))


def _read_fit(home: str, name: str) -> Fit | None:
    uri = storage.join(home, _FIT_FILES[name])
    if (data := storage.find_bytes(uri)) is None:
        return None
    try:
        return Fit.model_validate_json(require_json_format(data, 1, "the fit", uri))
    except ValidationError as error:
        raise UserError("the file is damaged", uri, "Remove it, and run once with --fit auto") from error


def _read_earlier_stages(home: str) -> dict[str, list[Any]]:
    """Return the stage names of the home's readable recipes before format 3, by the recipe's name."""
    history = storage.join(home, HISTORY)
    earlier = [file.uri for file in storage.list_files(history)] if storage.is_there(history) else []
    found = {}
    for uri in (*earlier, storage.join(home, LEGACY_RECIPE), storage.join(home, CURRENT)):
        with suppress(yaml.YAMLError, ValueError, KeyError, TypeError, AttributeError):
            values = load_stored(storage.find_bytes(uri) or b"") if uri.endswith(".yaml") else {}
            if values.get("format", 1) < 3:
                found[values["name"]] = list(values.get("stages", ()))
    return found
