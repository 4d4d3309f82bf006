"""Compare the data behind two sets of packs, and count the differences by source record.

A photo with an edited caption is one changed record, although its document has a new sample id. A video
counts once for all its clips, and a photo once for all documents made from it. A new name is no change.

The comparison reads one output at a time into a temporary DuckDB database, which joins them out of core. The
database has a hash in place of each document's texts. In its tables, `side` is 0 for the old data and 1 for
the new data, and `output` is an index into that side's `documents`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import groupby, islice
from tempfile import TemporaryDirectory
from typing import Any, Literal, get_args

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.home.locate import Place
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import read_table
from nextscale.pipelines.workspace.data.document_texts import iter_document_texts
from nextscale.pipelines.workspace.models.model_data import PackedData

Change = Literal["added", "removed", "changed"]

_USABLE = (None, "over_mixture", "held_out", "near_held_out")
"""The reasons in a catalogue of packs with which a document still belongs to the data."""

_DERIVED = r"(#t=[0-9.]+-[0-9.]+|#edit-[0-9]+|#in-context)+$"
"""The suffixes that curation adds to a record's name for the documents that it makes from the record."""

_MAX_NAMED = 3

_LIMITS = {"memory_limit": "400MB", "threads": 2, "preserve_insertion_order": False}

_TABLES = """
CREATE TABLE usable (side TINYINT, sample_id UBIGINT);
CREATE TABLE shared (output INTEGER, sample_id UBIGINT);
CREATE TABLE listed (
    side TINYINT, output INTEGER, position INTEGER, sample_id UBIGINT, record VARCHAR, content UHUGEINT
);
"""

# Each statement has only one join or aggregation, because DuckDB runs out of memory if several must spill.
_AFFECTED_OUTPUTS = """
CREATE TABLE differing AS SELECT sample_id FROM usable GROUP BY ALL HAVING min(side) = max(side);
CREATE OR REPLACE TABLE shared AS FROM shared SEMI JOIN differing USING (sample_id);
SELECT DISTINCT output FROM shared;
"""

# A record that keeps some of its documents has changed. The rows of a table move when one is removed, so the
# same name on the other side is not enough.
_COMPARE = """
CREATE OR REPLACE TABLE usable AS SELECT DISTINCT * FROM usable;
CREATE OR REPLACE TABLE listed AS SELECT * EXCLUDE sample_id FROM listed JOIN usable USING (side, sample_id);
CREATE TABLE unmatched AS SELECT content FROM listed GROUP BY ALL HAVING min(side) = max(side);
CREATE TABLE missing AS SELECT * EXCLUDE content FROM listed SEMI JOIN unmatched USING (content);
CREATE OR REPLACE TABLE listed AS SELECT side, record FROM listed ANTI JOIN unmatched USING (content);
CREATE TABLE staying AS SELECT record, true AS stays FROM listed SEMI JOIN missing USING (side, record);
CREATE TABLE records AS
    SELECT record,
        CASE WHEN min(side) < max(side) OR bool_or(stays) THEN 'changed'
            WHEN min(side) = 1 THEN 'added' ELSE 'removed' END AS change
    FROM (FROM missing UNION ALL BY NAME FROM staying) GROUP BY record;
"""


@dataclass(frozen=True)
class StoredDocument:
    """A curated document, with the output and the tar that hold it."""

    place: Place
    tar: str
    sample_id: int
    texts: list[str]


@dataclass(frozen=True)
class Difference:
    """A source record that differs, with the documents that only the old or only the new data has."""

    change: Change
    family: str
    source: str
    before: list[StoredDocument]
    after: list[StoredDocument]


@dataclass(frozen=True)
class DataComparison:
    """The records that the new data has gained, lost or changed, sorted by family and name."""

    _database: duckdb.DuckDBPyConnection
    _sides: tuple[PackedData, PackedData]

    def count_changes(self) -> dict[Change, int]:
        """Return the number of records for each kind of change that occurs."""
        return dict(self._database.execute("SELECT change, count(*) FROM records GROUP BY ALL").fetchall())

    def describe(self) -> list[str]:
        """Return a line for each kind of change, with the number of records and the first names."""
        lines = []
        for kind in get_args(Change):
            query = f"SELECT count(*), min(record, {_MAX_NAMED}) FROM records WHERE change = ?"
            ((count, first),) = self._database.execute(query, [kind]).fetchall()
            if count:
                names = ", ".join(one.partition("/")[2] for one in first) + ", ..." * (count > _MAX_NAMED)
                lines.append(f"{count:,} record{'s' * (count > 1)} {kind}: {names}")
        return lines or ["none in the images and texts of this stage"]

    def read_page(self, start: int, number: int) -> list[Difference]:
        """Return up to `number` records of each kind of change, skipping the first `start` of each kind."""
        query = (
            "SELECT side, output, position, record, change FROM missing "
            "JOIN (FROM records WHERE change = ? ORDER BY record LIMIT ? OFFSET ?) USING (record)"
        )
        kinds = [kind for kind, count in self.count_changes().items() if start < count]
        rows = (
            row for kind in kinds for row in self._database.execute(query, [kind, number, start]).fetchall()
        )
        found = dict[str, Difference]()
        for (side, output), own in groupby(sorted(rows), lambda row: row[:2]):
            place = self._sides[side].documents[output]
            wanted = {position: (record, change) for _, _, position, record, change in own}
            batches = (one.filter(pc.is_in(one["position"], pa.array(wanted))) for one in _iter_texts(place))
            for row in islice((row for batch in batches for row in batch.to_pylist()), len(wanted)):
                record, change = wanted[row["position"]]
                family, _, source = record.partition("/")
                one = found.setdefault(record, Difference(change, family, source, [], []))
                document = StoredDocument(place, row["tar"], row["sample_id"], row["texts"])
                (one.after if side else one.before).append(document)
        return [found[record] for record in sorted(found)]


@contextmanager
def compare_data(old: PackedData, new: PackedData) -> Iterator[DataComparison]:
    """Compare two sets of data, and yield the result, which is valid until the block ends.

    Documents that extraction or packing has rejected are not part of the data.

    Raises:
        UserError: the temporary folder has no room for the comparison.
    """
    with TemporaryDirectory(prefix="nextscale-compare-") as folder:
        config: dict[str, Any] = _LIMITS | {"temp_directory": folder, "autoinstall_known_extensions": False}
        try:
            with duckdb.connect(config=config) as database:
                database.execute(f"SET enable_progress_bar = false; {_TABLES}")
                _load_usable(database, (old, new))
                _load_documents(database, (old, new), _find_unchanged_outputs(database, old, new))
                database.execute(_COMPARE)
                yield DataComparison(database, (old, new))
        except (duckdb.IOException, duckdb.OutOfMemoryException) as error:
            what = f"the data could not be compared ({str(error).splitlines()[0]})"
            raise UserError(what, folder, "Set TMPDIR to a disk with more free space") from error


def _insert(database: duckdb.DuckDBPyConnection, query: str, rows: pa.Table, *values: object) -> None:
    """Run a query that reads an Arrow table under the name `given`."""
    database.register("given", rows).execute(query, values).unregister("given")


def _load_usable(database: duckdb.DuckDBPyConnection, sides: Sequence[PackedData]) -> None:
    for side, data in enumerate(sides):
        for rows in data.iter_catalogue("sample_id", "reason"):
            rows = rows.filter(pc.is_in(rows["reason"], pa.array(_USABLE)))
            _insert(database, "INSERT INTO usable SELECT ?, sample_id FROM given", rows, side)


def _find_unchanged_outputs(
    database: duckdb.DuckDBPyConnection, old: PackedData, new: PackedData
) -> set[str]:
    """Return the folders of the outputs from which both sides use the same documents."""
    shared = sorted({one.folder for one in old.documents} & {one.folder for one in new.documents})
    for number, folder in enumerate(shared):
        ids = read_table(storage.join(folder, CATALOGUE), ["sample_id"])
        _insert(database, "INSERT INTO shared SELECT ?, sample_id FROM given", ids, number)
    return set(shared) - {shared[number] for (number,) in database.execute(_AFFECTED_OUTPUTS).fetchall()}


def _load_documents(
    database: duckdb.DuckDBPyConnection, sides: Sequence[PackedData], skipped: set[str]
) -> None:
    """Insert the documents outside the skipped outputs, each with its record and a hash of its content."""
    query = (
        "INSERT INTO listed SELECT ?, ?, position, sample_id, ? || regexp_replace(source, ?, ''), "
        "md5_number(concat(sample_id, chr(0), array_to_string(texts, chr(0)))) FROM given"
    )
    for side, data in enumerate(sides):
        for number, place in enumerate(data.documents):
            for rows in () if place.folder in skipped else _iter_texts(place):
                _insert(database, query, rows, side, number, f"{place.asset.family}/", _DERIVED)


def _iter_texts(place: Place) -> Iterator[pa.Table]:
    """Yield the texts of an output's documents in batches, with each document's `position` in the output."""
    assert place.manifest is not None
    start = 0
    for rows in iter_document_texts(place.folder, place.manifest):
        yield rows.append_column("position", pa.array(np.arange(start, start + len(rows))))
        start += len(rows)
