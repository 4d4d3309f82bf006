"""Define the catalogue, which says whether each record was kept, rejected for a reason, or errored.

A catalogue is a Parquet table with one row per *input* record of a stage, so no record is lost. Rejected
records keep their row and their measurements, so that users can tune thresholds by querying them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal, Self

import pyarrow as pa
from pydantic import BaseModel, ConfigDict, model_validator

CATALOGUE = "data/catalogue.parquet"
"""The path of the catalogue inside a stage's output folder."""

Status = Literal["kept", "rejected", "errored"]

PLUGIN_FAILED = "plugin_failed"
"""The catalogue `reason` for a record on which a plug-in raised, hung, crashed or returned a bad value."""

UNREADABLE_METADATA = "unreadable_metadata"
"""The metadata key that marks a record whose `.json` file cannot be read. Its value says why."""

SOURCE_CHANGED = "source_changed"
"""The catalogue `reason` for a record whose file changed or vanished during the run.

The same string is a key in a manifest's metadata. There it holds the number of such records, and makes the
next run build the output again.
"""

RESTORED = "restored"
"""The key in a manifest's metadata for the records that a correction has taken back from earlier stages."""

BASE_FIELDS = (
    pa.field("sample_id", pa.uint64(), nullable=False),
    pa.field("source", pa.string(), nullable=False),
    pa.field("status", pa.string(), nullable=False),
    pa.field("reason", pa.string()),
    pa.field("detail", pa.string()),
)
"""The columns that every catalogue has. `source` is the record's unique location, as `uri#member`."""

MEASURED_FIELDS = (*(one for one in BASE_FIELDS if one.name != "status"), pa.field("shard", pa.string()))
"""The first columns of a table of per-record measurements. It has no `status`, as no filter has run yet."""


class Counts(BaseModel):
    """The number of records that entered a stage, and the numbers kept, rejected by reason, and errored.

    Validation fails unless the outcomes add up to `total`.
    """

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
        """Format the counts for tables and errors, as in `10 in = 7 kept + 2 rejected + 1 errored`."""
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
    """Tally `(status, reason)` pairs, and check that they add up to the number of input records.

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
    """Count the kept, rejected and errored records in a catalogue."""
    outcomes = zip(catalogue["status"].to_pylist(), catalogue["reason"].to_pylist(), strict=True)
    return count(len(catalogue), outcomes)
