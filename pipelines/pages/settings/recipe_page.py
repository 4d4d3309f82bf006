"""Serve the Recipe page, which shows the home's values with their origins, and takes back settings."""

from __future__ import annotations

import json
import re
from typing import Annotated

from fastapi import APIRouter, Form, Query, Response
from fastapi.responses import RedirectResponse

from nextscale.infra.system.url_secrets import remove_url_secrets
from nextscale.pipelines.pages.settings.setting_edits import describe_conflict
from nextscale.pipelines.pages.site import Here
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.recipes.drafting import start_draft
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.recipe_report import explain_recipe, format_recipe_file

_FOLDERS = re.compile(r"sources(\.\w+(\.uri|\.parts)?)?")
"""The keys that name a project's folders. Taking one back would drop all folders of a family at once."""

routes = APIRouter()


@routes.get("/recipe")
def recipe(site: Here, key: Annotated[str, Query(max_length=200)] = "") -> Response:
    """Render the values that `nextscale recipe` prints, for one key or section if `key` is given."""
    report = explain_recipe(site.home.uri, key=key.strip() or None)
    rows = [(one, json.dumps(one.value, ensure_ascii=False)) for one in report.values]
    return site.page("recipe", report=report, rows=rows, key=key.strip(), names_folders=_FOLDERS.fullmatch)


@routes.get("/recipe.yaml")
def download(site: Here) -> Response:
    """Return the short recipe that `nextscale recipe -o` writes, without the secrets of its URLs."""
    text = remove_url_secrets(format_recipe_file(resume(site.home.uri)))
    headers = {"Content-Disposition": 'attachment; filename="recipe.yaml"'}
    return Response(text, media_type="application/yaml", headers=headers)


@routes.post("/recipe/unset")
def unset(
    site: Here, key: Annotated[str, Form(max_length=1000)], was: Annotated[str | None, Form()] = None
) -> Response:
    """Take back one of the user's settings, as `nextscale run --unset` does, but without running anything.

    `was` is the setting's value as the page showed it. A setting that has changed since then is kept.
    """
    with site.changing_recipe():
        for one in start_draft(site.home.uri, None).layers.settings:
            if one.key == key and was is not None and one.text.split() != was.split():
                raise describe_conflict(key, one.text)
        draft_with_fit(site.home.uri, None, unset=[key]).keep_recipe()
    return RedirectResponse("/recipe", 303)
