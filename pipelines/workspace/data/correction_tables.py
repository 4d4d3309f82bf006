"""Import a table of corrections, for `nextscale correct` and `Project.correct`."""

from __future__ import annotations

import math
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from nextscale.assets.lineage.home import files, finished
from nextscale.assets.lineage.match import Among, Called, Condition, matching
from nextscale.assets.lineage.record_files import find_file_records
from nextscale.infra.errors import UserError
from nextscale.infra.families import FAMILIES, SOURCE_SPECS, SPECS, families_with_records
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.curate.corrections.log import Kind, Target
from nextscale.jobs.curate.edit.settings import TASKS, TargetTask
from nextscale.jobs.ingest.sources.places import video_of
from nextscale.jobs.ingest.sources.settings import Listed, Mix
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.data.correction_warnings import list_unmatched
from nextscale.pipelines.workspace.data.corrections import (
    ONE_TEXT,
    Row,
    explain_refusal,
    make_target,
    may_be_copy,
)
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections
from nextscale.pipelines.workspace.home import Workspace

_ID = re.compile("[0-9a-f]{16}")
_EXPORTED_NAME = re.compile(r"(?:.*/)?([0-9a-f]{16})\.\w+")
_COLUMNS = ("record", "action", "text", "segment")
_TASKS: tuple[TargetTask, ...] = (*TASKS, "other")
_ACTIONS: tuple[Kind, ...] = ("reset", "reject", "keep")
"""The values of a table's column `action`, in the order in which they take effect."""

_Found = dict[str, dict[str, tuple[str, Row]]]


class _Entry(NamedTuple):
    """The contents of a table's row."""

    record: str
    action: Kind | None
    texts: dict[int, str]
    task: TargetTask | None


def read_correction_table(path: str) -> list[Row]:
    """Read the rows of a CSV, JSON or Parquet file.

    Raises:
        UserError: the file is missing, is no table, or has a malformed row.
    """
    from nextscale.jobs.ingest.sources.table_reader import is_any_table, iter_table

    file = storage.file_info(storage.absolute(path))
    if not is_any_table(file):
        raise UserError("is not a table", path, "Use a CSV, .xlsx, JSON Lines, JSON or Parquet file")
    rows = list(iter_table(file.uri, expected=("record",)))
    for number, row in enumerate(rows, 1):
        if row.reason:
            raise UserError(f"row {number} is malformed: {row.detail or row.reason}", path, "Correct it")
    return [row.cells for row in rows]


def import_corrections(workspace: Workspace, family: str, rows: Iterable[Row]) -> int:
    """Add a table's corrections as pending actions, and return the number of corrected records.

    A warning on standard error names the columns that are not used.

    Raises:
        UserError: a row is invalid, or names a record that is unknown or cannot be kept. Nothing is added.
    """
    if family not in FAMILIES:
        raise UserError(f"there is no family {family!r}", "--family", f"Use {', '.join(FAMILIES)}")
    rows = list(rows)
    has_tasks = family in families_with_records("edit")
    entries = [_parse_row(number, row, has_tasks) for number, row in enumerate(rows, 1)]
    if not entries:
        raise UserError("the table has no rows", fix=f"Add rows with the columns {', '.join(_COLUMNS)}")
    if family in ONE_TEXT and (beyond := [one.record for one in entries if any(one.texts)]):
        raise UserError(f"a {family} document has only one text", beyond[0], "Leave its `segment` empty")
    found = _find_records(workspace, family, [one[0] for one in entries])
    found |= _find_by_other_files(
        workspace, family, [one.record for one in entries if one.record not in found]
    )
    matched = MatchedCorrections.of(workspace)
    resets = {one.record for one in entries if one.action == "reset"}
    lost = _find_lost(matched, family, resets, found)
    known = {*found, *lost, *(one.name for one in lost.values())}
    if unknown := [one for one, action, *_ in entries if one not in (known if action == "reset" else found)]:
        others = f", nor {len(unknown) - 1:,} more of the table" * (len(unknown) > 1)
        fix = "Use its name or its id, as `nextscale trace` prints them, or give another --family"
        raise UserError(f"the curated {family} data has no such record{others}", unknown[0][:200], fix)
    actions = _group_by_kind(workspace.project().recipe, entries, found)
    actions["reset"] |= lost
    ordered = [(kind, actions[kind]) for kind in (*_ACTIONS, "text") if actions[kind]]
    matched.add(family, ordered)
    if unused := list(dict.fromkeys(name for row in rows for name in _list_unused_columns(row, has_tasks))):
        names = printable(", ".join(repr(name[:80]) for name in unused))
        print(
            f"warning: columns that are not used: {names}. Corrections use {', '.join(_COLUMNS)}",
            file=sys.stderr,
        )
    return len({id_ for records in actions.values() for id_ in records})


def _find_lost(
    matched: MatchedCorrections, family: str, records: set[str], found: _Found
) -> dict[str, Target]:
    """Return the corrected records with some names or ids that the data no longer has, by sample id."""
    names = records | {row["source"] for one in records for _, row in found.get(one, {}).values()}
    unmatched = list_unmatched(matched, family).items() if names else ()
    return {format_id(id_): Target(name=name) for id_, name in unmatched if names & {name, format_id(id_)}}


def _list_unused_columns(row: Row, has_tasks: bool) -> list[str]:
    """Return the names of a row's columns that `_parse_row` does not read."""
    spellings = {str(name).strip().lower(): name for name in row}
    names = (*_COLUMNS, "text" if "text" in spellings else "caption", "task" if has_tasks else "text")
    used = {spellings.get(name) for name in names}
    return [str(name) for name in row if name not in used]


def _group_by_kind(recipe: Recipe, entries: Iterable[_Entry], found: _Found) -> dict[Kind, dict[str, Target]]:
    """Return the records of each kind of action. Raise a `UserError` if a record cannot be kept."""
    actions = defaultdict[Kind, dict[str, Target]](dict)
    for record, action, texts, task in entries:
        for id_, (key, row) in found.get(record, {}).items():
            if action == "keep" and (why := explain_refusal(recipe, key, row)):
                raise UserError(f"cannot be kept, because {why}", record, "Remove its row")
            if action and not (action == "reject" and may_be_copy(key, row)):
                # A later row overrules an earlier one, although the actions are grouped by their kind.
                for overruled in ("reject", "keep", "text") if action == "reset" else ("reject", "keep"):
                    actions[overruled].pop(id_, None)
                actions[action][id_] = make_target(row["source"], {})
            if texts and _is_cut(key, row):
                fix = f"Name a piece, such as {row['source']}#piece=1; `nextscale trace` lists them"
                raise UserError("is cut into pieces, which have the texts", record, fix)
            if texts and len(clips := {one["source"] for _, one in found[record].values()}) > 1:
                raise UserError(
                    f"has {len(clips):,} clips", record, f"Name one of them, such as {min(clips)}"
                )
            if texts or task:
                before = actions["text"].get(id_, Target())
                actions["text"][id_] = make_target(row["source"], before.texts | texts, task or before.task)
    return actions


def _is_cut(key: str, row: Row) -> bool:
    """Return whether a row of the asset `key` is a whole record of a family whose documents are pieces."""
    return bool(SPECS[key.partition("/")[0]].piece_stage) and not row.get("parents")


def _parse_row(number: int, row: Row, has_tasks: bool) -> _Entry:
    """Parse a table's row. The column `task` is read only for a family that `has_tasks`."""
    cells = {str(name).strip().lower(): _format_cell(value) for name, value in row.items()}
    record, action, segment = (cells.get(name, "") for name in ("record", "action", "segment"))
    text, action, segment = cells.get("text", cells.get("caption", "")), action.strip(), segment.strip()
    where, kind = f"row {number}", next((one for one in _ACTIONS if one == action.lower()), None)
    named = cells.get("task", "").strip().lower() if has_tasks else ""
    if (task := next((one for one in _TASKS if one == named), None)) is None and named:
        raise UserError(f"has the task {named[:40]!r}", where, f"Use {', '.join(_TASKS)}")
    if not record or not (action or text or task):
        found = ", ".join(map(str, row))[:200]
        raise UserError(
            "needs `record`, and `action` or `text`", where, f"Correct it; columns found: {found}"
        )
    if action and not kind:
        raise UserError(f"has the action {action[:40]!r}", where, f"Use {', '.join(_ACTIONS)}")
    if segment and not re.fullmatch(r"\d{1,6}(\.0)?", segment):
        raise UserError(f"has the segment {segment[:40]!r}", where, "Count a document's texts from 0")
    return _Entry(record, kind, {int(float(segment or 0)): text} if text else {}, task)


def _format_cell(value: Any) -> str:
    """Convert a cell to text. pandas gives an empty cell as NaN, `NA` or `NaT`."""
    is_nan = isinstance(value, float) and math.isnan(value)
    return "" if value is None or is_nan or type(value).__name__ in ("NAType", "NaTType") else str(value)


def _list_spellings(record: str, roots: Mapping[str, str]) -> list[str]:
    """Return the names and ids that a table's `record` may stand for, the most literal first.

    Args:
        roots: the prefix of the records' names for each folder of the source.
    """
    path = record.strip().replace("\\", "/").removeprefix("./")
    below = (prefix + path.removeprefix(root) for root, prefix in roots.items() if path.startswith(root))
    return [record, path, *below, *(found.groups() if (found := _EXPORTED_NAME.fullmatch(path)) else ())]


def _find_records(workspace: Workspace, family: str, records: Sequence[str]) -> _Found:
    """Return the latest asset and catalogue row of each sample that a name or an id refers to.

    The name of a video refers to all of its clips.
    """
    source = workspace.recipe.sources.given().get(family)
    parts = (
        {f"{name}/": one for name, one in source.parts.items()} if isinstance(source, Mix) else {"": source}
    )
    roots = {f"{one.uri.rstrip('/')}/": prefix for prefix, one in parts.items() if isinstance(one, Listed)}
    spellings = {record: _list_spellings(record, roots) for record in records}
    names = {one for own in spellings.values() for one in own}
    ids = Among(parse_id(one) for one in names if _ID.fullmatch(one))
    conditions: dict[str, Condition] = {"source": Among(names), "sample_id": ids}
    found = defaultdict[str, dict[str, tuple[str, Row]]](dict)
    for key, row in _iter_rows(workspace, family, conditions):
        id_ = format_id(row["sample_id"])
        found[row["source"]][id_] = key, row
        if id_ not in found[id_] or not may_be_copy(key, row):
            found[id_][id_] = key, row
    if unknown := {one for own in spellings.values() if found.keys().isdisjoint(own) for one in own}:
        for key, row in _iter_rows(workspace, family, {"source": Called(unknown)}):
            found[video_of(row["source"])][format_id(row["sample_id"])] = key, row
    known = ((record, [one for one in own if one in found]) for record, own in spellings.items())
    return {record: found[own[0]] for record, own in known if own}


def _find_by_other_files(workspace: Workspace, family: str, paths: Sequence[str]) -> _Found:
    """Find the records that some files belong to, such as the input of an edit.

    Raises:
        UserError: a file belongs to several records.
    """
    places = [one for one in workspace.places() if one.asset.group == f"curation_{family}"] if paths else []
    home, names = finished(places, workspace.recipe), dict[str, str]()
    for path in paths:
        own = sorted({video_of(name) for name in find_file_records(home, path).names.values()})
        if len(own) > 1:
            raise UserError(
                f"belongs to {len(own):,} records", path, f"Name one of them: {', '.join(own[:3])}"
            )
        if not own:
            break  # The table is refused, so its other files need not be searched.
        names[path] = own[0]
    found = _find_records(workspace, family, list(names.values())) if names else {}
    return {path: found[name] for path, name in names.items() if name in found}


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
