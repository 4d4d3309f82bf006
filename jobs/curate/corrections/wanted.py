"""Find the measured rows of the records that a correction keeps, from which a family restores them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import cached_property

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue
from nextscale.jobs.curate.corrections.settings import CorrectSettings
from nextscale.jobs.curate.originals import Row, ShardRows, plan_units
from nextscale.jobs.ingest.sources.shards import read_shards


@dataclass(frozen=True)
class WantedRecords:
    """The records to restore, and one output of the measuring stage in which to look for them."""

    folder: str
    settings: CorrectSettings
    ids: set[int]
    """The sample ids that are still to be found. All drops share this set, so a record is restored once."""
    latest: Mapping[str, Row]
    """The last catalogue row of each record, by its name."""
    forgotten: set[int]
    blocked: set[str]
    """The names of the records that are on a block list."""

    @cached_property
    def measured(self) -> pa.Table:
        """The rows of all records that the measuring stage could read."""
        return kept_rows(read_catalogue(self.folder))

    def take_rows(self) -> list[Row]:
        """Remove this drop's records from `ids`, and return their rows, except for blocked records."""
        rows = {row["sample_id"]: row for row in reversed(select_rows(self.measured, self.ids))}
        self.ids.difference_update(rows)
        return [
            {"bytes": 0} | _merge_rows(row, self.latest.get(row["source"], {}))
            for row in rows.values()
            if row["source"] not in self.blocked
        ]

    def plan_units(self, rows: list[Row]) -> list[Unit[ShardRows]]:
        """Split rows of this drop into work units."""
        return plan_units(rows, read_shards(self.folder))


def select_rows(catalogue: pa.Table, ids: Collection[int]) -> list[Row]:
    """Return the rows of a catalogue that have one of the sample ids."""
    rows: list[Row] = catalogue.filter(
        pc.is_in(catalogue["sample_id"], pa.array(ids, pa.uint64()))
    ).to_pylist()
    return rows


def _merge_rows(measured: Row, latest: Row) -> Row:
    """Return a record's measured row with what later stages have added, such as its crop or its frames."""
    return latest | measured | {name: value for name, value in latest.items() if value is not None}
