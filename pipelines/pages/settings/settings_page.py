"""Serve the Settings page, on which a user changes the recipe's values after a preview of the effects."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated

from fastapi import APIRouter, Query, Response
from fastapi.responses import RedirectResponse

from nextscale.jobs.recipe.merge import is_within
from nextscale.pipelines.pages.settings.setting_edits import apply_edits, list_unbuilt, read_edits
from nextscale.pipelines.pages.settings.setting_fields import SettingField, list_fields
from nextscale.pipelines.pages.site import Here, link
from nextscale.pipelines.pages.training.launch import Fields
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.recipes.drafting import start_draft
from nextscale.pipelines.workspace.recipes.fit import resolve_draft
from nextscale.pipelines.workspace.recipes.recipe_values import RecipeValue, list_values

_COMMON = {
    r"curation\.(\w+)\.main_subject": ("Cropping", "Find each photo's subject"),
    r"curation\.(\w+)\.main_subject\.crop": ("Cropping", "Crop photos to their subject"),
    r"curation\.(\w+)\.main_subject\.min_side": ("Cropping", "Smallest crop"),
    r"curation\.(\w+)\.main_subject\.max_images": ("Cropping", "Photos to keep"),
    r"nightly\.cron": ("Nightly packing", "Time"),
    r"nightly\.timezone": ("Nightly packing", "Time zone"),
    r"stages\.([^.]+)\.steps": (r"Training: \1", "Steps"),
    r"stages\.([^.]+)\.readings\.mean": (r"Training: \1", "Readings of a record, if Steps is 0"),
    r"stages\.([^.]+)\.learning_rate": (r"Training: \1", "Learning rate"),
    r"stages\.([^.]+)\.mixture": (r"Training: \1", "Mixture"),
    r"evaluation\.prompts": ("Samples", "Prompts"),
}
"""The heading and the label of each key on the first page, by a pattern of the key."""

_MAX_MATCHES = 200
_DIVIDED = ("sources", "curation", "stages")
"""The sections that are so long that each of their entries has a page."""

Typed = Annotated[str, Query(max_length=200)]
Groups = dict[str, list[tuple[str, SettingField]]]
"""The label and the field of each row of the form, by heading."""

routes = APIRouter(prefix="/settings")


@routes.get("")
def show_settings(site: Here, section: Typed = "", words: Typed = "", saved: bool = False) -> Response:
    """Render the common settings, the settings of one section, or the settings that match a search."""
    home, recipe = site.home.look(), resume(site.home.uri).recipe
    fields = list(list_fields(recipe).values())
    if words:
        found = [one for one in fields if _matches(one, words)]
        groups = _group_by_parent(found[:_MAX_MATCHES])
    else:
        found = [one for one in fields if _get_section(one.key) == section]
        groups = _group_by_parent(found) if found else _group_common(fields)
    return site.page(
        "settings",
        sections=_list_sections(fields),
        section=section if found else "",
        words=words,
        groups=groups,
        hidden=len(found[_MAX_MATCHES:]) if words else 0,
        origins=_find_origins(site.home.uri, [one.key for rows in groups.values() for _, one in rows]),
        saved=saved,
        due=sum(not one.is_usable for one in home.stages.values()),
    )


@routes.post("/preview")
def preview(site: Here, form: Fields) -> Response:
    """Validate the form's edits, and render what saving them would change and build. This stores nothing."""
    if not (edits := read_edits(resume(site.home.uri).recipe, form)):
        return site.page("settings_preview", edits=[])
    workspace, notes = apply_edits(site.home.uri, edits)
    again, due = list_unbuilt(site.home.look(), workspace)
    return site.page("settings_preview", edits=edits, notes=notes, again=again, due=due)


@routes.post("")
def save(site: Here, form: Fields, section: Typed = "", words: Typed = "") -> Response:
    """Store the form's edits as settings of the home, as `--set` does, without running anything."""
    with site.changing_recipe():
        edits = read_edits(resume(site.home.uri).recipe, form)
        apply_edits(site.home.uri, edits)[0].keep_recipe()
    return RedirectResponse(link("/settings", section=section, words=words, saved=1), 303)


def _get_section(key: str) -> str:
    """Return the name of the page that shows a key."""
    parts = key.split(".")
    return ".".join(parts[:-1][: 2 if parts[0] in _DIVIDED else 1]) or "general"


def _list_sections(fields: list[SettingField]) -> list[str]:
    """Return the names of the pages in the recipe's order, with each section before its entries."""
    names = list(dict.fromkeys(_get_section(one.key) for one in fields))
    tops = [one.partition(".")[0] for one in names]
    return sorted(names, key=lambda one: (tops.index(one.partition(".")[0]), "." in one))


def _matches(field: SettingField, words: str) -> bool:
    text = f"{field.key} {field.help}".lower()
    return all(word in text for word in words.lower().split())


def _group_by_parent(fields: Iterable[SettingField]) -> Groups:
    groups: Groups = {}
    for field in fields:
        parent, _, name = field.key.rpartition(".")
        heading = field.key if field.kind == "switch" and parent else parent or "general"
        groups.setdefault(heading, []).append((name.replace("_", " ").capitalize(), field))
    return groups


def _group_common(fields: list[SettingField]) -> Groups:
    groups: Groups = {}
    for pattern, (heading, label) in _COMMON.items():
        for field in fields:
            if match := re.fullmatch(pattern, field.key):
                groups.setdefault(match.expand(heading), []).append((label, field))
    return groups


def _find_origins(home: str, keys: list[str]) -> dict[str, RecipeValue | None]:
    """Return the value that explains each key. Within a section, the user's values come first."""
    resolution, tops = resolve_draft(start_draft(home, None)), {key.partition(".")[0] for key in keys}
    values = [one for top in tops for one in list_values(resolution, top)]
    values.sort(key=lambda one: (one.layer != "user", one.layer == "default"))
    exact = {one.key: one for one in values}
    return {
        key: exact.get(key) or next((one for one in values if is_within(one.key, key)), None) for key in keys
    }
