"""Check and apply corrections, for the web UI, `nextscale correct` and `Project.correct`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic import ValidationError

from nextscale.assets.curate.corrections import list_block_lists
from nextscale.assets.graph import job_assets
from nextscale.assets.home.corrections import mark_applied, read_corrections, with_corrections
from nextscale.assets.home.locate import all_places
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS, SPECS
from nextscale.infra.outputs.document import format_id
from nextscale.jobs.curate.corrections.log import MAX_TEXT, Target
from nextscale.jobs.curate.edit.settings import TargetTask
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.pending_work import list_assets_to_build

Row = Mapping[str, Any]

ONE_TEXT = tuple(name for name, spec in SPECS.items() if spec.texts.is_single)
"""The families whose documents have a single text."""

_GENERATED = ("synthetic", "written", "read", "composed")
"""The stages that make documents from other documents, and so have no source to restore a record from."""


def explain_refusal(recipe: Recipe, key: str, row: Row) -> str | None:
    """Return why a correction cannot keep the record in a row of the asset `key`, or None if it can."""
    family, _, stage = key.partition("/")
    stage, reason = row.get("stage") or stage, row["reason"]
    if format_id(row["sample_id"]) in recipe.forgotten or reason == "forgotten":
        return "it was taken down"
    if row["status"] == "kept" or stage.startswith("corrected"):
        return None
    if stage in _GENERATED or row.get("made_by") == "edit/synthetic":
        return "it is generated from another record"
    if _is_unmeasured(key, row):
        return f"it was left out before the filters, as {reason}"
    if reason in (names := list_block_lists(recipe, family)) or any(row.get(name) for name in names):
        return "it is on a block list"
    if SPECS[family].pair_stage and "reference" not in row:
        return f"it is a single image, and only {SPECS[family].noun}s can be kept"
    return None


def may_be_copy(key: str, row: Row) -> bool:
    """Return whether a row of the asset `key` is already left out, and may share its id with a kept record.

    Identical files have one sample id, so rejecting such a row would also reject the copy that was kept.
    """
    is_copy = row["reason"] == "exact_duplicate" or row.get("duplicate_of") == row["sample_id"]
    return row["status"] != "kept" and (is_copy or _is_unmeasured(key, row))


def make_target(name: str, texts: Mapping[int, str], task: TargetTask | None = None) -> Target:
    """Return the entry of a corrected record.

    Raises:
        UserError: a text is empty or too long.
    """
    try:
        unified = {number: text.replace("\r\n", "\n") for number, text in texts.items()}
        return Target(name=name, texts=unified, task=task)
    except ValidationError as error:
        raise UserError(f"a text needs 1 to {MAX_TEXT:,} characters", name, "Or reject the record") from error


def list_affected_assets(workspace: Workspace) -> list[str]:
    """Return the keys of the assets that applying the pending corrections will make stale or new."""
    log = read_corrections(workspace.home)
    now = {one.key: one for one in job_assets(workspace.recipe)}
    after = with_corrections(workspace.recipe, log.wanted_hashes)
    affected: list[str] = []
    for asset in job_assets(after):
        before, family = now.get(asset.key), asset.key.partition("/")[0]
        is_changed = asset.corrects and log.hashes.get(family) != after._corrections.get(family)
        if is_changed or not before or before.inputs != asset.inputs or set(affected) & set(asset.inputs):
            affected.append(asset.key)
    return affected


def preview_corrections(workspace: Workspace) -> tuple[list[str], list[str]]:
    """Return the assets that give the corrected documents, and the other assets that a whole run would build.

    Both lists hold only the assets that must be built once the pending corrections are applied.
    """
    after = with_corrections(workspace.recipe, read_corrections(workspace.home).wanted_hashes)
    unbuilt = list_assets_to_build(workspace, changed=list_affected_assets(workspace), recipe=after)
    assets = job_assets(after)
    correcting = ",".join(one.key for one in assets if one.corrects)
    needed = {one.key for one in select(assets, correcting, upstream=True)} if correcting else set()
    return [key for key in unbuilt if key in needed], [key for key in unbuilt if key not in needed]


def apply_corrections(workspace: Workspace) -> list[str]:
    """Apply the pending corrections, and return the keys of the correcting stages. Nothing is built."""
    workspace.remember_outputs()
    mark_applied(workspace.home)
    project = workspace.project()
    # Find each drop's corrections once, because `status` cannot cache them.
    all_places(project, workspace.drops())
    project.drop_corrections.save()
    return [one.key for one in job_assets(project.recipe) if one.corrects]


def _is_unmeasured(key: str, row: Row) -> bool:
    """Return whether a row that was not kept is unreadable, or was left out before any filter saw it."""
    family, _, stage = key.partition("/")
    stage = row.get("stage") or stage
    is_first = family in SOURCE_SPECS and f"{family}/{stage}" == SOURCE_SPECS[family].measuring_stage
    return row["status"] == "errored" or stage in ("fetched", "imported") or is_first
