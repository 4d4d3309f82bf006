"""Sample the first rows of a Parquet or Arrow file for recognition, without reading large images."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra.files import storage
from nextscale.jobs.ingest.sources.tabular.arrow_files import is_arrow, open_arrow
from nextscale.jobs.ingest.sources.tabular.list_columns import Rows
from nextscale.jobs.ingest.sources.tabular.values import holds_pictures, is_list, json_value, to_rows

_MAX_COLUMN_BYTES = 1 << 20
"""The largest stored size of a binary column in the first row group for which its values are read."""
_MIN_IMAGE_BYTES = 100
"""The mean size of a column's values below which they are checksums or ids rather than images."""
_HEAD_BYTES = 16


def sample_parquet(uri: str, count: int) -> Rows:
    """Read up to `count` rows. Each binary value is cut to its first bytes, which show its format.

    A large binary column is not read. Its value is `b""`, or `[b""]` for lists. If the footer shows that its
    values are too short for images, the value is a null byte instead.
    """
    with storage.open_input(uri) as stream:
        if is_arrow(uri):
            schema, batches = open_arrow(stream)
            batch = next(batches, pa.table({})).slice(0, count)
            batch.validate(full=True)
            return [dict.fromkeys(schema.names) | row for row in _shorten_rows(batch) or [{}]]
        table = pq.ParquetFile(stream)
        schema = table.schema_arrow
        binary = {one.name: one.type for one in schema if _is_binary(one.type)}
        unread: dict[str, Any] = {}
        for name, type_ in binary.items():
            if (value := _find_placeholder(table.metadata, name)) is not None:
                unread[name] = [value] if is_list(type_) else value
        names = [name for name in schema.names if name not in unread]
        groups = [0] if binary.keys() - unread.keys() else None
        batch = next(table.iter_batches(count, groups, names, use_threads=False), None) or pa.table({})
        rows = _shorten_rows(batch)
    return [dict.fromkeys(schema.names) | row | unread for row in rows or [{}]]


def _shorten_rows(batch: pa.RecordBatch) -> list[dict[str, Any]]:
    binary = {one.name for one in batch.schema if _is_binary(one.type)}
    return [
        {name: (_cut if name in binary else json_value)(one) for name, one in row.items()}
        for row in to_rows(batch)
    ]


def _is_binary(type_: pa.DataType) -> bool:
    return holds_pictures(type_) or (is_list(type_) and holds_pictures(type_.value_type))


def _find_placeholder(footer: pq.FileMetaData, column: str) -> bytes | None:
    """Return the value that stands for a binary column which is not read, or None if the column is read."""
    if not footer.num_row_groups or not (group := footer.row_group(0)).num_rows:
        return b""
    chunks = [group.column(number) for number in range(group.num_columns)]
    own = [one for one in chunks if f"{one.path_in_schema}.".startswith(f"{column}.")]
    # A struct of `bytes` and `path` is an image by its type, even if it has only the path.
    if any(one.path_in_schema.removeprefix(column).endswith(".bytes") for one in own):
        return b""
    if (size := sum(one.total_uncompressed_size for one in own)) <= _MAX_COLUMN_BYTES:
        return None
    return b"\0" if size < _MIN_IMAGE_BYTES * max(one.num_values for one in own) else b""


def _cut(value: Any) -> Any:
    """Shorten the bytes in a cell. A null cell gives `b""`, but a list keeps its nulls."""
    if isinstance(value, list):
        return [None if one is None else _cut(one) for one in value]
    return value[:_HEAD_BYTES] if isinstance(value, bytes) else b""
