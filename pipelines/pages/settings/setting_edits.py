"""Validate the edits of the Settings page, and find the assets that they make run again.

The form sends each key twice: as `KEY` with the typed text, and as `was:KEY` with the text that the page
showed. Only the keys whose texts differ are saved, so two tabs can edit different keys.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import Setting, get_value
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.settings.setting_fields import list_fields
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.pending_work import list_assets_to_build
from nextscale.pipelines.workspace.recipes.drafting import add_settings, start_draft
from nextscale.pipelines.workspace.recipes.fit import build_workspace, resolve_draft
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.resolving import Resolution
from nextscale.pipelines.workspace.recipes.setting_notes import describe_settings

_ORIGIN = "the Settings page"
_SHOWN = "was:"


@dataclass(frozen=True)
class Edit:
    """A changed field: its texts before and after, and the setting that makes the change."""

    before: str
    after: str
    setting: Setting
    lacks_brackets: bool = False
    """Whether the key takes a list, and the text is neither a list nor a number."""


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
        lacks_brackets = "[" not in typed and not typed.strip().isdecimal()
        edits.append(Edit(field.text, typed, setting, field.takes_list and lacks_brackets))
    # A key inside a section would switch that section on again.
    off = [one.setting.key for one in edits if one.setting.text == "null"]
    return [one for one in edits if not any(one.setting.key.startswith(f"{key}.") for key in off)]


def apply_edits(home: str, edits: Sequence[Edit]) -> tuple[Workspace, list[str]]:
    """Return the home's recipe with the edits, without storing it, and notes on their side effects.

    Raises:
        UserError: the edited recipe is invalid. Its `where` is the key of the edit that causes the error.
    """
    draft = start_draft(home, None)
    try:
        resolution = _resolve_edits(draft, edits)
        return build_workspace(resolution), describe_settings(resolution)
    except UserError as error:
        causes = (
            one for one in edits if _find_error(draft, [e for e in edits if e is not one]) != str(error)
        )
        key = next((one.setting.key for one in causes), "")
        if edit := next((one for one in edits if one.setting.key == key and one.lacks_brackets), None):
            raise UserError("is no list", key, f"Write it in brackets: [{edit.after[:80]}]") from error
        raise UserError(error.what.removeprefix(f"{key}: "), key, error.fix) from error


def _find_error(draft: Draft, edits: Sequence[Edit]) -> str | None:
    try:
        _resolve_edits(draft, edits)
    except UserError as error:
        return str(error)
    return None


def _resolve_edits(draft: Draft, edits: Sequence[Edit]) -> Resolution:
    """Resolve a draft with the edits. A section that is switched on again gets back its file's values."""
    for setting in (one.setting for one in edits):
        restored = draft.with_layers(
            settings=[one for one in draft.layers.settings if one.key != setting.key]
        )
        was_off = setting.text == "{}" and get_value(draft.merged.values, setting.key) is None
        is_restored = was_off and get_value(restored.merged.values, setting.key) is not None
        draft = restored if is_restored else add_settings(draft, [setting])
    return resolve_draft(draft)


def list_unbuilt(home: Snapshot, edited: Workspace) -> tuple[list[str], list[str]]:
    """Return the assets that must be built because of the edits, and the assets that were due anyway."""
    unbuilt = list_assets_to_build(edited)
    due = [key for key in unbuilt if key in home.stages and not home.stages[key].is_usable]
    return [key for key in unbuilt if key not in due], due
