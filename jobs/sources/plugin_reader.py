"""The reader of a source plug-in. It runs none of its code: it reads what `<family>/imported` has stored.

So listings, plans and pages never call a plug-in, and it need not yield the same records twice.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, fields
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra import storage
from nextscale.infra.storage import FileInfo
from nextscale.jobs.sources import RECORD_TYPES, AnyRecord, Turn
from nextscale.jobs.sources.settings import PluginSource
from nextscale.jobs.sources.shards import Shard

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
}
"""By field of a record; all others are texts."""


def list_shards(source: PluginSource, _files: Sequence[FileInfo]) -> list[Shard]:
    """One shard for each call of the plug-in; `start` is its number."""
    return [Shard(f"{n:06d}", (FileInfo(f"plugin#{n}", 0, ""),), start=n) for n in range(source.shards)]


def as_table(family: str, records: Sequence[AnyRecord]) -> pa.Table:
    """Records as they are stored: a column for each field."""
    columns = [(one.name, _TYPES.get(one.name, pa.string())) for one in fields(RECORD_TYPES[family])]
    return pa.Table.from_pylist(list(map(asdict, records)), pa.schema(columns, {_FAMILY: family}))


def sizes(values: dict[str, Any]) -> list[int]:
    """The bytes of each image, video or text in the fields of a record."""
    found = [values.get(name) or () for name in _MEDIA] + [(values.get("text") or "").encode()]
    return [len(one) for some in found for one in ([some] if isinstance(some, bytes) else some)]


def read(
    _source: PluginSource, shard: Shard, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[AnyRecord]:
    """The stored records of a shard; none for one that is only listed."""
    for file in (file for file in shard.files if file.uri.endswith(SUFFIX)):
        with storage.open_input(file.uri) as stream:
            table = pq.ParquetFile(stream)
            kind = RECORD_TYPES[table.schema_arrow.metadata[_FAMILY].decode()]
            rows = (row for batch in table.iter_batches(16) for row in batch.to_pylist())
            yield from (
                _record(kind, row, max_bytes) for row in rows if wanted is None or row["source"] in wanted
            )


def _record(kind: type[AnyRecord], row: dict[str, Any], max_bytes: int) -> AnyRecord:
    if (largest := max(sizes(row))) > max_bytes:
        return kind(
            row["source"], reason="too_many_bytes", detail=f"{largest} bytes, the limit is {max_bytes}"
        )
    if "turns" in row:
        row["turns"] = [Turn(**turn) for turn in row["turns"]]
    values: dict[str, Any] = {name: tuple(one) if isinstance(one, list) else one for name, one in row.items()}
    return kind(**values)
