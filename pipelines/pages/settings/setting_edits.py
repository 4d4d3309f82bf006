"""Validate the edits of the Settings page, and find the assets that they make run again.

The form sends each key twice: as `KEY` with the typed text, and as `was:KEY` with the text that the page
showed. Only the keys whose texts differ are saved, so two tabs can edit different keys.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from nextscale.infra.errors import UserError
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.merge import Setting, get_value, is_within
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.settings.setting_fields import list_fields
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.pending_work import list_assets_to_build
from nextscale.pipelines.workspace.recipes.drafting import finish_draft, start_draft
from nextscale.pipelines.workspace.recipes.fit import apply_fit
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.setting_notes import describe_settings

_ORIGIN = "the Settings page"
_SHOWN = "was:"


@dataclass(frozen=True)
class Edit:
    """A changed field: its texts before and after, and the setting that makes the change."""

    before: str
    after: str
    setting: Setting


def describe_conflict(key: str, current: object) -> UserError:
    """Build the error for saving a value that another tab or a command has changed in the meantime."""
    what = f"was changed to {current} elsewhere, after this page was loaded"
    return UserError(what, key, "Nothing was saved. Reload the page to see the current values")


def read_edits(recipe: Recipe, form: Mapping[str, str]) -> list[Edit]:
    """Return the edits in a submitted form.

    Raises:
        UserError: an edited key is unknown or locked, or has changed since the form was rendered.
    """
    fields, edits = list_fields(recipe), []
    for key, typed in form.items():
        if key.startswith(_SHOWN) or typed == (shown := form.get(_SHOWN + key)):
            continue
        if (field := fields.get(key)) is None:
            raise UserError("is no setting of the current recipe", key[:200], "Reload the page")
        setting = Setting(key=key, text=field.format_override(typed), origin=_ORIGIN)
        if field.text not in (shown, typed):
            raise describe_conflict(key, field.text or "none")
        edits.append(Edit(field.text, typed, setting))
    # A key inside a section would switch that section on again.
    off = [one.setting.key for one in edits if one.setting.text == "null"]
    return [one for one in edits if not any(one.setting.key.startswith(f"{key}.") for key in off)]


def apply_edits(home: str, edits: Sequence[Edit]) -> tuple[Workspace, list[str]]:
    """Return the home's recipe with the edits, without storing it, and notes on their side effects.

    Raises:
        UserError: the edited recipe is invalid. If the message names an edited key, that is its `where`.
    """
    draft = start_draft(home, None)
    try:
        for edit in edits:
            draft = _add_setting(draft, edit.setting)
        draft = apply_fit(draft)
        workspace = finish_draft(draft)
    except UserError as error:
        named = (
            one.setting.key for one in edits if one.setting.key in f"{error.where} {error.what} {error.fix}"
        )
        key = max(named, key=len, default="")
        raise UserError(error.what.removeprefix(f"{key}: "), key, error.fix) from error
    return workspace, describe_settings(draft, workspace.recipe)


def _add_setting(draft: Draft, setting: Setting) -> Draft:
    """Add a setting to a draft. A section that is switched on again gets back the values of its file."""
    if setting.text == "{}" and get_value(draft.merged.values, setting.key) is None:
        others = [one for one in draft.layers.settings if one.key != setting.key]
        restored = draft.with_layers(settings=others)
        if get_value(restored.merged.values, setting.key) is not None:
            return restored
    anchors = [one for one in draft.anchors if not is_within(one.key, setting.key)]
    return replace(draft, given=[*draft.given, setting], anchors=anchors)


def list_unbuilt(home: Snapshot, edited: Workspace) -> tuple[list[str], list[str]]:
    """Return the assets that must be built because of the edits, and the assets that were due anyway."""
    unbuilt = list_assets_to_build(edited)
    due = [key for key in unbuilt if key in home.stages and not home.stages[key].is_usable]
    return [key for key in unbuilt if key not in due], due
