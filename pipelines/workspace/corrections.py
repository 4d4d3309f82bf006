"""Check, import and apply corrections, for the web UI, `nextscale correct` and `Project.correct`."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from pydantic import ValidationError

from nextscale.assets.corrections import list_block_lists
from nextscale.assets.graph import job_assets
from nextscale.assets.home.corrections import add_actions, mark_applied, read_corrections, with_corrections
from nextscale.assets.lineage.home import files
from nextscale.assets.lineage.match import Among, Condition, matching
from nextscale.infra import storage
from nextscale.infra.catalogue import CATALOGUE
from nextscale.infra.document import format_id, parse_id
from nextscale.infra.errors import UserError
from nextscale.infra.families import FAMILIES, SOURCE_SPECS
from nextscale.jobs.curate.corrections.log import MAX_TEXT, Kind, Target, hash_corrections
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.home import Workspace

Row = Mapping[str, Any]

_ID = re.compile("[0-9a-f]{16}")
_COLUMNS = ("record", "action", "text", "segment")
_ACTIONS: tuple[Kind, ...] = ("reset", "reject", "keep")
"""The values of a table's column `action`, in the order in which they take effect."""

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
    if (
        row["status"] == "errored"
        or stage in ("fetched", "imported")
        or f"{family}/{stage}" == SOURCE_SPECS[family].measuring_stage
    ):
        return f"it was not read: {reason}"
    if reason in (names := list_block_lists(recipe, family)) or any(row.get(name) for name in names):
        return "it is on a block list"
    if family == "subject" and "reference" not in row:
        return "it is a single image, and only subject pairs can be kept"
    return None


def make_target(name: str, texts: Mapping[int, str]) -> Target:
    """Return the entry of a corrected record.

    Raises:
        UserError: a text is empty or too long.
    """
    try:
        return Target(name=name, texts={number: text.replace("\r\n", "\n") for number, text in texts.items()})
    except ValidationError as error:
        raise UserError(f"a text needs 1 to {MAX_TEXT:,} characters", name, "Or reject the record") from error


def list_affected_assets(workspace: Workspace) -> list[str]:
    """Return the keys of the assets that applying the pending corrections will make stale or new."""
    log = read_corrections(workspace.home)
    now = {one.key: one for one in job_assets(workspace.recipe)}
    after = with_corrections(workspace.recipe, hash_corrections(log.wanted))
    affected: list[str] = []
    for asset in job_assets(after):
        before, family = now.get(asset.key), asset.key.partition("/")[0]
        is_changed = asset.corrects and log.hashes.get(family) != after._corrections.get(family)
        if is_changed or not before or before.inputs != asset.inputs or set(affected) & set(asset.inputs):
            affected.append(asset.key)
    return affected


def apply_corrections(workspace: Workspace) -> list[str]:
    """Apply the pending corrections, and return the keys of the correcting stages. Nothing is built."""
    workspace.remember_outputs()
    mark_applied(workspace.home)
    return [one.key for one in job_assets(workspace.project().recipe) if one.corrects]


def read_correction_table(path: str) -> list[Row]:
    """Read the rows of a CSV, JSON or Parquet file.

    Raises:
        UserError: the file is missing, is no table, or has a malformed row.
    """
    from nextscale.jobs.sources.mapped.rows import is_any_table, iter_table

    file = storage.file_info(storage.absolute(path))
    if not is_any_table(file):
        raise UserError("is not a table", path, "Use a CSV, JSON Lines, JSON or Parquet file")
    rows = list(iter_table(file, expected=("record",)))
    for number, row in enumerate(rows, 1):
        if row.reason:
            raise UserError(f"row {number} is malformed: {row.detail or row.reason}", path, "Correct it")
    return [row.cells for row in rows]


def import_corrections(workspace: Workspace, family: str, rows: Iterable[Row]) -> int:
    """Add a table's corrections as pending actions, and return the number of corrected records.

    Raises:
        UserError: a row is invalid, or names a record that is unknown or cannot be kept. Nothing is added.
    """
    if family not in FAMILIES:
        raise UserError(f"there is no family {family!r}", "--family", f"Use {', '.join(FAMILIES)}")
    entries = [_parse_row(number, row) for number, row in enumerate(rows, 1)]
    if not entries:
        raise UserError("the table has no rows", fix=f"Add rows with the columns {', '.join(_COLUMNS)}")
    recipe, found = workspace.project().recipe, _find_records(workspace, family, [one[0] for one in entries])
    actions = defaultdict[Kind, dict[str, Target]](dict)
    for record, action, texts in entries:
        if record not in found:
            fix = "Use its name or its id, as `nextscale trace` prints them, or give another --family"
            raise UserError(f"the curated {family} data has no such record", record[:200], fix)
        for id_, (key, row) in found[record].items():
            if action == "keep" and (why := explain_refusal(recipe, key, row)):
                raise UserError(f"cannot be kept, because {why}", record, "Remove its row")
            if action:
                actions[action][id_] = make_target(row["source"], {})
            if texts:
                before = actions["text"].get(id_, Target()).texts
                actions["text"][id_] = make_target(row["source"], before | texts)
    ordered = [(kind, actions[kind]) for kind in (*_ACTIONS, "text") if kind in actions]
    add_actions(workspace.home, family, ordered)
    return len({id_ for records in actions.values() for id_ in records})


def _parse_row(number: int, row: Row) -> tuple[str, Kind | None, dict[int, str]]:
    """Return the record, the action and the new texts of a table's row."""
    record, action, text, segment = ("" if row.get(name) is None else str(row[name]) for name in _COLUMNS)
    where, kind = f"row {number}", next((one for one in _ACTIONS if one == action.strip().lower()), None)
    if not record or not (action or text):
        found = ", ".join(map(str, row))[:200]
        raise UserError(
            "needs `record`, and `action` or `text`", where, f"Correct it; columns found: {found}"
        )
    if action and not kind:
        raise UserError(f"has the action {action[:40]!r}", where, f"Use {', '.join(_ACTIONS)}")
    if segment and not (segment.isdecimal() and len(segment) < 7):
        raise UserError(f"has the segment {segment[:40]!r}", where, "Count a document's texts from 0")
    return record, kind, {int(segment or 0): text} if text else {}


def _find_records(
    workspace: Workspace, family: str, records: Sequence[str]
) -> dict[str, dict[str, tuple[str, Row]]]:
    """Return the latest asset and catalogue row of each sample that a name or an id refers to."""
    ids = Among(parse_id(one) for one in records if _ID.fullmatch(one))
    conditions: dict[str, Condition] = {"source": Among(records), "sample_id": ids}
    found = defaultdict[str, dict[str, tuple[str, Row]]](dict)
    for key, row in _iter_rows(workspace, family, conditions):
        id_ = format_id(row["sample_id"])
        found[row["source"]][id_] = key, row
        if id_ not in found[id_] or row["reason"] != "exact_duplicate":
            found[id_][id_] = key, row
    return found


def _iter_rows(
    workspace: Workspace, family: str, conditions: Mapping[str, Condition]
) -> Iterator[tuple[str, Row]]:
    """Yield the matching rows of a family's deciding stages, each with its asset's key, upstream first."""
    measuring = SOURCE_SPECS[family].measuring_stage if family in SOURCE_SPECS else None
    for place in workspace.places():
        asset = place.asset
        is_deciding = asset.key == measuring or asset.only_decides or (asset.tokens and not asset.corrects)
        if asset.group == f"curation_{family}" and is_deciding and place.manifest and files(place, CATALOGUE):
            yield from (
                (asset.key, row) for row in matching(storage.join(place.folder, CATALOGUE), conditions)
            )
