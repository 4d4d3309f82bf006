"""Give each record its split as it is read, and reject the records that the source does not select."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, TypeVar, cast

from nextscale.infra.outputs.splits import OTHER, REASONS, TEST
from nextscale.jobs.ingest.sources import AnyRecord, empty_content
from nextscale.jobs.ingest.sources.fetched import Link
from nextscale.jobs.ingest.sources.listings.entries import Facts, SplitRule, facts_of
from nextscale.jobs.ingest.sources.mapped.cells import as_media, as_split, cell
from nextscale.jobs.ingest.sources.selection.conditions import add_class_numbers, find_failure
from nextscale.jobs.ingest.sources.selection.patterns import as_path
from nextscale.jobs.ingest.sources.selection.split_names import find_keyword
from nextscale.jobs.ingest.sources.settings import Listed
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.table_copies import columnar_files
from nextscale.jobs.ingest.sources.tabular.columnar import read_schema

R = TypeVar("R", bound=AnyRecord | Link)

FAILS_CONDITION = "fails_condition"
"""The rejection reason of a row that does not meet a condition of the source's `where`."""

NOT_SELECTED = frozenset({FAILS_CONDITION, *REASONS.values()})
"""The rejection reasons that come from the source's settings, and say nothing about a record's content."""

_UNUSED_SPLIT = "the source's `splits` neither trains on this record nor holds it out"


class RowSelector:
    """A filter for the records of one shard, whose files are identified by location."""

    def __init__(self, source: Listed, shard: Shard) -> None:
        self._where = source.where
        tables = columnar_files(shard.files) if source.where else []
        self._where_by_table = {one.uri: add_class_numbers(source.where, read_schema(one)) for one in tables}
        facts = ((file.uri, facts_of(file)) for file in shard.files)
        self._facts = {uri: own for uri, own in facts if "split" in own or "split_by" in own}
        self.needs_cells = bool(self._where) or any("split_by" in own for own in self._facts.values())
        """Whether the outcome depends on a row's other columns, which a reader may otherwise skip."""

    def select(self, record: R) -> R:
        """Return a record with its split and without its cells, and with a reason if it fails a condition."""
        changes: dict[str, Any] = {} if record.cells is None else {"cells": None}
        facts = _find_for_file(record.source, self._facts, Facts())
        where = _find_for_file(record.source, self._where_by_table, self._where)
        cells = cells_of(record) if self.needs_cells else {}
        rule = facts.get("split_by")
        if split := (_apply_rule(rule, record.source, cells) if rule else facts.get("split")):
            changes["split"] = split
        if not record.reason and (failure := find_failure(where, cells)):
            changes |= {"reason": FAILS_CONDITION, "detail": failure} | empty_content(record)
        return cast(R, record.with_fields(**changes)) if changes else record


def _find_for_file[V](location: str, values: Mapping[str, V], default: V) -> V:
    """Return the value for the listed file that is a record, or that contains the record."""
    while values and location and location not in values:
        location = location.rpartition("#")[0]
    return values.get(location, default)


def reject_left_out[R: AnyRecord | Link](record: R) -> R:
    """Give a record the reason of its split, if that split is left out.

    A test record keeps its images, video or text, so that curation can look for copies in the training data.
    """
    if record.split not in (TEST, OTHER) or record.reason:
        return record
    is_compared = record.split == TEST and not getattr(record, "url", None)
    changes = {"reason": REASONS[record.split], "detail": _UNUSED_SPLIT}
    return cast(R, record.with_fields(**changes, **({} if is_compared else empty_content(record))))


def cells_of(record: AnyRecord | Link) -> Mapping[str, Any]:
    """Return the columns of a record's row. Without `cells`, these are its metadata and its `caption`."""
    if record.cells is not None:
        return record.cells
    caption = {"caption": text} if (text := getattr(record, "caption", None)) else {}
    return caption | dict(json.loads(getattr(record, "metadata", None) or "{}"))


def _apply_rule(rule: SplitRule, location: str, cells: Mapping[str, Any]) -> str:
    """Return the use of a row's split, which one of its values or one of the folders in its path names."""
    if "folders" not in rule:
        name, uses = as_split(cell(cells, rule["column"])) or "", rule["values"]
        return uses.get(name if name in uses else find_keyword(name) or "", rule["others"])
    paths = as_media(cell(cells, rule["column"])) if rule["column"] else [location.rpartition("#")[2]]
    folders = (
        name
        for path in paths
        if isinstance(path, str)
        for name in as_path(path).replace("\\", "/").split("/")
    )
    return next((rule["folders"][name] for name in folders if name in rule["folders"]), rule["others"])
