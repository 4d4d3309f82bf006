"""Find the measured rows of unchanged files in earlier outputs, without opening those files.

For each table of measures, `cache/versions-1/<checksum of the table>.json` says which rows came from which
bundle of files (see `listings.bundles`). This index is not part of the output, because it depends on the
files' stamps. A table that a purge has rewritten has another checksum, so its files are read again.
"""

from __future__ import annotations

import hashlib
from array import array
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq
from pydantic import BaseModel

from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Receipt, digest, find_manifest, read_table
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.runtime.earlier import ROW_RANGES, Earlier
from nextscale.jobs.curate.catalogue import ERRORED
from nextscale.jobs.curate.forgotten import REASON, ForgottenImages
from nextscale.jobs.ingest.sources import AnyRecord, Record, TextRecord, VideoRecord
from nextscale.jobs.ingest.sources.listings.bundles import Bundles
from nextscale.jobs.ingest.sources.shards import Shard

SUFFIX = ".scores.parquet"

RANGE = pa.field("range", pa.list_(pa.uint64()))
"""A temporary column. A reusable record's first row has the hash of its inputs and its number of rows."""


class _Index(BaseModel):
    takedowns: str = ""
    """The checksum of the table of forgotten images that was applied to the rows, if there was one."""
    bundles: list[tuple[int, int, int]] = []
    """The key, the first row and the number of rows of each bundle."""
    records: list[tuple[int, int, int]] = []
    """The receipt's `ROW_RANGES`. They are repeated here because a purge removes all receipts."""


class Rows(NamedTuple):
    """A range of rows in a table of measures, and the checksum of the takedowns that were applied to them."""

    table: pa.Table
    span: range
    takedowns: str = ""


class UnchangedFiles:
    """The index from bundles of files to their rows in a job's earlier outputs. It can be sent to workers."""

    def __init__(
        self,
        spec: JobSpec[Any],
        kind: type[AnyRecord],
        schema: pa.Schema,
        takedowns: str,
        images: ForgottenImages | None,
    ) -> None:
        """Read the keys of all bundles. `takedowns` is the checksum of the table behind `images`."""
        assert spec.cache is not None
        self._source, self._output, self._kind = spec.settings.source, spec.output, kind
        self._takedowns, self._images = takedowns, images
        self._salt = digest([spec.asset, spec.version, spec.seed, as_compared(spec.settings)])
        self._folder = storage.join(spec.cache, "versions-1")
        tables = {
            file.sha256: storage.join(folder, file.path)
            for folder in spec.earlier
            if (manifest := find_manifest(folder))
            for file in manifest.files
            if file.path.endswith(SUFFIX)
        }

        def read_keys(checksum: str) -> Iterable[int]:
            return array("Q", (key for key, _, _ in _read_index(self._folder, checksum).bundles))

        keys = zip(tables.values(), storage._concurrently(read_keys, tables, self._folder), strict=True)
        self._earlier = Earlier(dict(keys), partial(_load_rows, self._folder, schema))

    def split(self, shard: Shard) -> Bundles:
        """Split a shard into bundles, and identify their files as they are now."""
        return Bundles(self._source, shard, self._salt)

    def find(self, bundles: Bundles) -> dict[int, Rows]:
        """Return the earlier rows of each unchanged bundle, by the bundle's number."""
        found = (None if key is None else self._earlier.get(key) for key in bundles.keys)
        return {number: rows for number, rows in enumerate(found) if rows and self._respects_takedowns(rows)}

    def remember(self, bundles: Bundles, reused: Mapping[int, Rows], receipt: Receipt) -> None:
        """Write the index of a unit's table, without the bundles that errored or changed while being read."""
        if not bundles.keys:
            return
        (entry,) = receipt.files
        rows = read_table(storage.join(self._output, entry.path), ["source", "reason"]).to_pydict()
        spans = bundles.locate_rows(rows["source"]) or {}
        changed = bundles.find_changed([number for number in spans if number not in reused])
        usable = [
            (key, span.start, len(span))
            for number, span in spans.items()
            if (key := bundles.keys[number]) is not None
            and number not in changed
            and ERRORED.isdisjoint(rows["reason"][span.start : span.stop])
        ]
        index = _Index(
            takedowns=self._takedowns, bundles=usable, records=receipt.metadata.get(ROW_RANGES, [])
        )
        write_entry(_index_uri(self._folder, entry.sha256), index.model_dump_json().encode())

    def _respects_takedowns(self, rows: Rows) -> bool:
        if rows.takedowns == self._takedowns:
            return True
        # Rows of other kinds may omit an image's checksum, so new takedowns require reading the files.
        if self._kind not in (Record, TextRecord, VideoRecord):
            return False
        own = rows.table.slice(rows.span.start, len(rows.span)).to_pylist()
        return not any(row["reason"] == REASON or (self._images and self._images.has(row)) for row in own)


def join_rows(parts: Iterable[Rows], shard: str) -> pa.Table:
    """Concatenate ranges of rows into the table of the named shard."""
    runs: list[Rows] = []
    for part in parts:
        if runs and runs[-1].table is part.table and runs[-1].span.stop == part.span.start:
            part = Rows(part.table, range(runs.pop().span.start, part.span.stop))
        runs.append(part)
    table = pa.concat_tables(one.table.slice(one.span.start, len(one.span)) for one in runs).combine_chunks()
    at = table.schema.get_field_index("shard")
    return table if at < 0 else table.set_column(at, table.field(at), pa.repeat(shard, len(table)))


def _index_uri(folder: str, checksum: str) -> str:
    return storage.join(folder, f"{checksum[:32]}.json")


def _read_index(folder: str, checksum: str) -> _Index:
    return _Index.model_validate_json(read_entry(_index_uri(folder, checksum)) or b"{}")


def _load_rows(folder: str, schema: pa.Schema, uri: str) -> dict[int, Rows]:
    """Read a table of measures with all columns of `schema` and with `RANGE`, and return its rows by key."""
    data = storage.find_bytes(uri) or b""
    index = _read_index(folder, hashlib.sha256(data).hexdigest())
    stored = pq.ParquetFile(pa.BufferReader(data)).read(use_threads=False)
    names, ranges = stored.column_names, {start: [key, count] for key, start, count in index.records}
    columns = [stored[one.name] if one.name in names else pa.nulls(len(stored), one.type) for one in schema]
    table = pa.table(columns, names=schema.names).cast(schema)
    table = table.append_column(RANGE, pa.array(map(ranges.get, range(len(table))), RANGE.type))
    return {key: Rows(table, range(at, at + count), index.takedowns) for key, at, count in index.bundles}
