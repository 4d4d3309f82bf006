"""Summarise what the edits with the same instruction do, as evidence of what that instruction means.

Keywords take "Add fog." for a local edit. If all pairs with that instruction change the whole image, the
keywords are wrong, and not the pairs. An edit's *peers* are the edits of its drop with its instruction,
including the edit itself.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

import pyarrow as pa

from nextscale.infra.words import normalise
from nextscale.jobs.curate.catalogue import set_column
from nextscale.jobs.curate.edit.settings import TASKS

Row = Mapping[str, Any]

FIELDS = (
    pa.field("peers", pa.int32()),
    pa.field("peer_content_change", pa.float64()),
    pa.field("peer_edge_agreement", pa.float64()),
)
"""The number of peers and two of their medians. They are null unless keywords guess the edit's task."""

_MEASURES = ("content_change", "edge_agreement")


def add_peer_columns(edits: pa.Table) -> pa.Table:
    """Add `FIELDS` to a drop's kept edits. A catalogue without aligned measures is returned unchanged."""
    if "content_change" not in edits.column_names:
        return edits
    rows, groups = edits.select(["instruction", "source_task", *_MEASURES]).to_pylist(), defaultdict(list)
    for row in (row for row in rows if row["content_change"] is not None):
        groups[_make_key(row["instruction"])].append(row)
    summaries = {instruction: _summarise(some) for instruction, some in groups.items()}
    values = [
        summaries[_make_key(row["instruction"])]
        if row["content_change"] is not None and row["source_task"] not in TASKS
        else (None,) * len(FIELDS)
        for row in rows
    ]
    for number, field in enumerate(FIELDS):
        edits = set_column(edits, field.name, [one[number] for one in values], field.type)
    return edits


def _make_key(instruction: str) -> str:
    return normalise(instruction).casefold().rstrip(".! ")


def _summarise(rows: Sequence[Row]) -> tuple[float | None, ...]:
    known = ([row[name] for row in rows if row[name] is not None] for name in _MEASURES)
    return len(rows), *(median(values) if values else None for values in known)
