"""Find the measures of unchanged records in earlier outputs, so that an update measures only the others.

For each table of measures, `cache/versions-2/<checksum of the table>.json` says which rows belong to which
record. A record is known by two keys, and the cheaper one is tried first:

- the key of its files (`FileKeys`), for which no file is opened;
- the key of its content (`hash_record`), which still fits after the source was copied or reordered.

The table as a whole has the key of its shard's files, which spares an unchanged tar or table from being read.
The index is not part of the output, because it depends on the files' times. A table that a purge has
rewritten has another checksum, so its records are measured again.
"""

from __future__ import annotations

import hashlib
from array import array
from collections.abc import Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import Any, cast

import pyarrow as pa
import pyarrow.parquet as pq
from pydantic import BaseModel

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.files.checksums import checksum
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.infra.outputs.splits import REASONS, TEST
from nextscale.jobs.common.runtime.earlier import Earlier
from nextscale.jobs.curate.forgotten import REASON, ForgottenImages, rename_embedded
from nextscale.jobs.ingest.sources import AnyRecord, Record, TextRecord, VideoRecord
from nextscale.jobs.ingest.sources.places import video_of

SUFFIX = ".scores.parquet"
INDEXES = "versions-2"

KEYS = pa.field("keys", pa.list_(pa.uint64()))
"""A temporary column. A record's first row has its number of rows, and the keys of its content and files."""

Row = dict[str, Any]


class _Index(BaseModel):
    takedowns: str = ""
    """The checksum of the table of forgotten images that was applied to the rows, if there was one."""
    shard: int | None = None
    """The key of the shard's files."""
    records: list[tuple[int, int, int | None, int | None]] = []
    """For each record: its first row, its number of rows, the key of its content and the key of its files."""

    def locate(self) -> dict[int, int | None]:
        """Map every key to the number of its record. The key of the shard maps to None."""
        found: dict[int, int | None] = {
            key: n for n, one in enumerate(self.records) for key in one[2:] if key
        }
        return found | ({self.shard: None} if self.shard else {})


class _Measured:
    """An earlier table of measures with its index."""

    def __init__(self, table: pa.Table, index: _Index) -> None:
        self.table, self.index = table, index

    @cached_property
    def rows(self) -> list[Row]:
        return cast(list[Row], self.table.to_pylist())


class UnchangedRecords:
    """The index from keys to the rows in a job's earlier outputs. It can be sent to workers."""

    def __init__(
        self, spec: JobSpec[Any], kind: type[AnyRecord], schema: pa.Schema, images: ForgottenImages | None
    ) -> None:
        """Read the keys of all earlier records. `images` recognises the records that were taken down."""
        self._kind, self._images = kind, images
        self._takedowns = storage.sha256(spec.forgotten) if spec.forgotten else ""
        self._folder = folder = storage.join(spec.cache, INDEXES) if spec.cache else ""
        tables = {
            file.sha256: storage.join(output, file.path)
            for output in (spec.earlier if folder else ())
            if (manifest := find_manifest(output))
            for file in manifest.files
            if file.path.endswith(SUFFIX)
        }
        keys = storage._concurrently(
            lambda one: array("Q", _read_index(folder, one).locate()), tables, folder
        )
        by_table = dict(zip(tables.values(), keys, strict=True))
        self._earlier = Earlier(by_table, partial(_load, folder, schema), is_cheap=kind is Record)

    def find_shard(self, key: int | None, name: str) -> pa.Table | None:
        """Return the earlier table of an unchanged shard under its current name, with the column `KEYS`."""
        if not (found := key and self._earlier.get(key)):
            return None
        measured, table = found[0], found[0].table
        if measured.index.takedowns != self._takedowns and not self._respects_takedowns(measured.rows):
            return None
        keys = {start: others for start, *others in measured.index.records}
        table = table.append_column(KEYS, pa.array(map(keys.get, range(len(table))), KEYS.type))
        at = table.schema.get_field_index("shard")
        return table if at < 0 else table.set_column(at, table.field(at), pa.repeat(name, len(table)))

    def find_rows(
        self, key: int | None, record: AnyRecord, *, is_loaded: bool
    ) -> tuple[list[Row], int | None]:
        """Return a record's earlier rows under its current name, or no rows, and the key of its content."""
        if not (found := key and self._earlier.get(key)) or found[1] is None:
            return [], None
        measured, (start, count, content, _) = found[0], found[0].index.records[found[1]]
        rows = _rename(measured.rows[start : start + count], record.source)
        if is_loaded:
            is_usable = not (self._images and any(self._images.has(row, record) for row in rows))
        else:
            is_usable = measured.index.takedowns == self._takedowns or self._respects_takedowns(rows)
        return rows if is_usable else [], content

    def remember(self, checksum: str, keys: Sequence[list[Any] | None], shard: int | None) -> None:
        """Write the index of the table with a checksum, given its column `KEYS` and the key of its shard."""
        if self._folder:
            records = [(start, *one) for start, one in enumerate(keys) if one]
            index = _Index.model_construct(takedowns=self._takedowns, shard=shard, records=records)
            write_entry(_index_uri(self._folder, checksum), index.model_dump_json().encode())

    def _respects_takedowns(self, rows: Sequence[Row]) -> bool:
        """Return whether rows that were measured under other takedowns are right under the current ones."""
        # Rows of other kinds may omit an image's checksum, so new takedowns require reading the files.
        if self._kind not in (Record, TextRecord, VideoRecord):
            return False
        return not any(row["reason"] == REASON or (self._images and self._images.has(row)) for row in rows)


def hash_record(record: AnyRecord, part: str) -> int | None:
    """Return a 64-bit hash of a record's texts and media, and of the name of its `part` in a mix.

    The name is left out, because a table's rows are named by their position, which an inserted row changes.
    The result is None for a video that is missing or must be downloaded, because its content is unknown.
    """
    fields = vars(record) | {"cells": None, "source": part}
    if isinstance(record, VideoRecord) and not isinstance(uri := record.video, bytes):
        if uri is None:
            return None
        try:
            fields["video"] = (
                storage.file_info(uri).version if storage.is_remote(uri) else checksum(Path(uri))
            )
        except UserError, OSError:
            return None  # Measuring the video reports the problem.
    content = ascii([(name, _replace_bytes(value)) for name, value in fields.items()])
    return int.from_bytes(hashlib.sha256(content.encode()).digest()[:8])


def _replace_bytes(value: object) -> object:
    """Replace the bytes in a field's value with their checksums."""
    if isinstance(value, tuple):
        return [_replace_bytes(one) for one in value]
    return hashlib.sha256(value).digest() if isinstance(value, bytes) else value


def _rename(rows: list[Row], name: str) -> list[Row]:
    """Return a record's rows under another name, or no rows if they depend on the name."""
    old = rows[0]["source"] if rows[0]["source"] == name else video_of(rows[0]["source"])
    if old == name:
        return rows
    # The sample id and the detail of an unusable record may depend on its name.
    if any(row["reason"] not in (None, REASONS[TEST]) for row in rows):
        return []
    return [
        rename_embedded(row | {"source": name + row["source"].removeprefix(old)}, old, name) for row in rows
    ]


def _index_uri(folder: str, checksum: str) -> str:
    return storage.join(folder, f"{checksum[:32]}.json")


def _read_index(folder: str, checksum: str) -> _Index:
    return _Index.model_validate_json(read_entry(_index_uri(folder, checksum)) or b"{}")


def _load(folder: str, schema: pa.Schema, uri: str) -> dict[int, tuple[_Measured, int | None]]:
    """Read a table of measures with all columns of `schema`, and return it with a record's number by key."""
    data = storage.find_bytes(uri) or b""
    index = _read_index(folder, hashlib.sha256(data).hexdigest())
    stored = pq.ParquetFile(pa.BufferReader(data)).read(use_threads=False)
    names = stored.column_names
    columns = [stored[one.name] if one.name in names else pa.nulls(len(stored), one.type) for one in schema]
    measured = _Measured(pa.table(columns, names=schema.names).cast(schema), index)
    return {key: (measured, number) for key, number in index.locate().items()}
