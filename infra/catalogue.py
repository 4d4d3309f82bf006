"""The outcome of every record: kept, rejected for a reason, or errored. Nothing is lost.

A catalogue is a Parquet table with one row per *input* record. Rejected records keep their row and
their measures, so that users can tune thresholds by querying the rejects.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal, Self

import pyarrow as pa
from pydantic import BaseModel, ConfigDict, model_validator

CATALOGUE = "data/catalogue.parquet"
"""Its path in a stage's output."""

Status = Literal["kept", "rejected", "errored"]

PLUGIN_FAILED = "plugin_failed"
"""The reason of a record for which a plug-in raised, hung, crashed or returned no usable value."""

SOURCE_CHANGED = "source_changed"
"""The reason of a record whose file changed or vanished during the run. As a key of a manifest's metadata, it
counts these records, and makes the next run build the output again."""

BASE_FIELDS = (
    pa.field("sample_id", pa.uint64(), nullable=False),
    pa.field("source", pa.string(), nullable=False),
    pa.field("status", pa.string(), nullable=False),
    pa.field("reason", pa.string()),
    pa.field("detail", pa.string()),
)
"""Columns of every catalogue. `source` is `uri#member`: where the record came from; unique."""

MEASURED_FIELDS = (*(one for one in BASE_FIELDS if one.name != "status"), pa.field("shard", pa.string()))
"""The first columns of what is measured of a source's records, before any of them is judged."""


class Counts(BaseModel):
    """How many records went in, and their outcomes."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    total: int = 0
    kept: int = 0
    rejected: dict[str, int] = {}
    errored: int = 0

    @model_validator(mode="after")
    def _conserved(self) -> Self:
        if self.total != self.kept + sum(self.rejected.values()) + self.errored:
            raise ValueError(f"records are lost or duplicated: {self.describe()}")
        return self

    def describe(self) -> str:
        """The counts as an equation, for tables and errors."""
        rejected = sum(self.rejected.values())
        return f"{self.total} in = {self.kept} kept + {rejected} rejected + {self.errored} errored"

    def __add__(self, other: Counts) -> Counts:
        reasons = sorted(self.rejected.keys() | other.rejected.keys())
        return Counts(
            total=self.total + other.total,
            kept=self.kept + other.kept,
            rejected={r: self.rejected.get(r, 0) + other.rejected.get(r, 0) for r in reasons},
            errored=self.errored + other.errored,
        )


def count(total: int, outcomes: Iterable[tuple[str, str | None]]) -> Counts:
    """Count (status, reason) pairs against the number of records that went in.

    Raises:
        ValueError: the outcomes do not add up to `total`, or a rejection has no reason.
    """
    kept = errored = 0
    rejected: dict[str, int] = {}
    for status, reason in outcomes:
        if status == "kept":
            kept += 1
        elif status == "errored":
            errored += 1
        elif status == "rejected" and reason:
            rejected[reason] = rejected.get(reason, 0) + 1
        else:
            raise ValueError(f"status {status!r} with reason {reason!r}")
    return Counts(total=total, kept=kept, rejected=dict(sorted(rejected.items())), errored=errored)


def count_rows(catalogue: pa.Table) -> Counts:
    """Count the outcomes in a catalogue."""
    outcomes = zip(catalogue["status"].to_pylist(), catalogue["reason"].to_pylist(), strict=True)
    return count(len(catalogue), outcomes)
