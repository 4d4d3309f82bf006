"""Read the records of a source plug-in from the files that `<family>/imported` has stored.

This reader runs none of the plug-in's code. So listings, plans and the web UI never call a plug-in, and the
plug-in need not yield the same records twice.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, fields
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import RECORD_TYPES, AnyRecord, ImageSlot, Turn
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.settings import PluginSource
from nextscale.jobs.ingest.sources.shards import Shard

WANTED = "records of a plug-in"

SUFFIX = ".records.parquet"

_FAMILY = b"nextscale.family"
_MEDIA = {
    **dict.fromkeys(("image", "output", "video"), pa.large_binary()),
    **dict.fromkeys(("inputs", "images"), pa.list_(pa.large_binary())),
}
_TYPES = _MEDIA | {
    **dict.fromkeys(("start", "end"), pa.float64()),
    "turns": pa.list_(pa.struct([("role", pa.string()), ("text", pa.string())])),
    "slots": pa.list_(pa.struct([("offset", pa.int64()), ("name", pa.string())])),
    "navigation_characters": pa.int64(),
    "dropped_markup": pa.list_(pa.string()),
}
"""The Arrow type of each record field that is not a string."""


def list_shards(source: PluginSource, _files: Sequence[FileInfo]) -> list[Shard]:
    """Return one placeholder shard for each call of the plug-in. A shard's `start` is the call's number."""
    calls = range(1 if source.limit else source.shards)
    return [Shard(f"{n:06d}", (FileInfo(f"plugin#{n}", 0, ""),), start=n) for n in calls]


def as_table(family: str, records: Sequence[AnyRecord]) -> pa.Table:
    """Convert records to the Arrow table in which they are stored, with one column per field."""
    unused = {"cells"} if any(record.split for record in records) else {"cells", "split"}
    names = [one.name for one in fields(RECORD_TYPES[family]) if one.name not in unused]
    columns = [(name, _TYPES.get(name, pa.string())) for name in names]
    return pa.Table.from_pylist(list(map(asdict, records)), pa.schema(columns, {_FAMILY: family}))


def sizes(values: dict[str, Any]) -> list[int]:
    """Return the size in bytes of each image, video and text among a record's field values."""
    found = [values.get(name) or () for name in _MEDIA] + [(values.get("text") or "").encode()]
    return [len(one) for some in found for one in ([some] if isinstance(some, bytes) else some)]


def read_drafts(_source: PluginSource, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield the stored records of an imported shard. A shard that is not imported yet yields nothing."""
    for file in (file for file in shard.files if file.uri.endswith(SUFFIX)):
        with storage.open_input(file.uri) as stream:
            table = pq.ParquetFile(stream)
            kind = RECORD_TYPES[table.schema_arrow.metadata[_FAMILY].decode()]
            rows = (row for batch in table.iter_batches(16) for row in batch.to_pylist())
            yield from (Draft(_record(kind, row, max_bytes)) for row in rows)


def _record(kind: type[AnyRecord], row: dict[str, Any], max_bytes: int) -> AnyRecord:
    if (largest := max(sizes(row))) > max_bytes:
        return kind(
            row["source"], reason="too_many_bytes", detail=f"{largest} bytes, the limit is {max_bytes}"
        )
    if "turns" in row:
        row["turns"] = [Turn(**turn) for turn in row["turns"]]
    if "slots" in row:
        row["slots"] = [ImageSlot(**slot) for slot in row["slots"] or ()]
    values: dict[str, Any] = {name: tuple(one) if isinstance(one, list) else one for name, one in row.items()}
    return kind(**values)
