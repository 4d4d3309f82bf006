"""Read the row counts, schemas and rows of untrusted Parquet and Arrow files.

Rows that damage has made unreadable are accounted for one by one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import lru_cache
from itertools import repeat
from typing import IO, Any

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.files import UNREADABLE, why_damaged
from nextscale.jobs.ingest.sources.tabular.arrow_files import is_arrow, open_arrow
from nextscale.jobs.ingest.sources.tabular.columns import format_columns
from nextscale.jobs.ingest.sources.tabular.values import holds_pictures, is_list
from nextscale.jobs.ingest.sources.text_files.lines import Opener

_BUFFER_BYTES = 1 << 20
_BATCH_ROWS, _BATCH_IMAGES = 256, 16
"""The number of rows that are in memory at once, without and with columns of images."""
_MAX_LOST_ROWS = 1 << 20
"""The maximum number of lost rows reported per row group, because a footer may declare any number."""
_ANY_ROWS = 1 << 62
_FEWER = "the file has fewer rows"


@dataclass(frozen=True)
class Column:
    """A column that a source requires, with a test of its type and a description for errors."""

    name: str
    holds: str = "anything"
    fits: Callable[[pa.DataType], bool] = lambda _type: True


@dataclass(frozen=True)
class Lost:
    """A placeholder for a row that damage has made unreadable, with a description of the damage."""

    problem: str


def is_columnar(uri: str) -> bool:
    """Return whether a file name has the extension of a Parquet or Arrow file."""
    return uri.lower().endswith((".parquet", ".parq", ".pq")) or is_arrow(uri)


def count_rows(file: FileInfo) -> int:
    """Return the number of rows that a file declares. A damaged file, or end of a file, counts as one row.

    Raises:
        OSError: the file cannot be read at the moment.
    """
    try:
        return _count_rows(file)
    except UNREADABLE as error:
        why_damaged(error, "")
        return 1


@lru_cache(maxsize=1 << 16)
def _count_rows(file: FileInfo) -> int:
    """Read a file's row count. The result is cached per file version, since discovery repeats."""
    with storage.open_input(file.uri) as stream:
        if is_arrow(file.uri):
            return _count_arrow_rows(stream)
        return int(pq.ParquetFile(stream).metadata.num_rows)


def _count_arrow_rows(stream: IO[bytes]) -> int:
    total = 0
    try:
        for batch in open_arrow(stream)[1]:
            total += len(batch)
    except UNREADABLE as error:
        why_damaged(error, "")
        return total + 1
    return total


def read_schema(file: FileInfo) -> pa.Schema | None:
    """Return the schema of a file, or None if the file is too damaged to have one.

    Raises:
        OSError: the file cannot be read at the moment.
    """
    try:
        return _read_schema(file)
    except UNREADABLE as error:
        why_damaged(error, "")
        return None


@lru_cache(maxsize=1 << 12)
def _read_schema(file: FileInfo) -> pa.Schema:
    with storage.open_input(file.uri) as stream:
        return open_arrow(stream)[0] if is_arrow(file.uri) else pq.ParquetFile(stream).schema_arrow


def iter_batches(
    uri: str,
    columns: Collection[Column],
    start: int = 0,
    count: int | None = None,
    *,
    others: bool = True,
    with_bytes: bool = True,
    opener: Opener | None = None,
) -> Iterator[pa.RecordBatch | Lost]:
    """Yield a range of a file's rows in small batches, and a `Lost` for each damaged row.

    In Parquet, row groups outside the range are not read, and damage affects only the rows of its group.

    Args:
        uri: the Parquet or Arrow file.
        columns: the required columns.
        start: the index of the first row.
        count: the number of rows according to the listing. None reads to the end of the file.
        others: whether to return all other columns too.
        with_bytes: whether to read a Parquet file's binary values. Without them, an image has only its path.
        opener: the function that opens a file that is not directly in storage, such as a zip member.

    Raises:
        UserError: a column is missing, or has the wrong type.
        OSError: the file cannot be read at the moment.
    """
    names = None if others else [column.name for column in columns]
    rows, done, problem = range(start, _ANY_ROWS if count is None else start + count), 0, _FEWER
    with (opener or storage.open_input)(uri) as stream:
        try:
            for batch in (
                _read_arrow(uri, stream, columns, rows, names)
                if is_arrow(uri)
                else _read_parquet(uri, stream, columns, rows, names, with_bytes)
            ):
                done += 1 if isinstance(batch, Lost) else len(batch)
                yield batch
        except UNREADABLE as error:
            problem = why_damaged(error, f"from row {start + done} on" if done else "as a table")
    lost = int(problem != _FEWER) if count is None else count - done
    yield from repeat(Lost(problem), lost)


def count_values(file: FileInfo, column: str) -> list[tuple[Any, int]] | None:
    """Return each value of a Parquet column with its number of rows, reading no other column.

    The result is None if the file is not Parquet, has no such column of plain values, or is damaged.
    """
    try:
        with storage.open_input(file.uri) as stream:
            table = pq.ParquetFile(stream).read(columns=[column], use_threads=False)
        counts = table[column].value_counts().to_pylist() if column in table.column_names else None
    except (*UNREADABLE, UnicodeDecodeError) as error:
        why_damaged(error, "")
        return None
    return None if counts is None else [(one["values"], one["counts"]) for one in counts]


def has_only_bytes(file: FileInfo, column: str) -> bool:
    """Return whether a Parquet file's footer shows that a column has binary values, none of which is null."""
    if is_arrow(file.uri):
        return False
    with storage.open_input(file.uri) as stream:
        footer = pq.ParquetFile(stream).metadata
    own = [n for n, leaf in enumerate(footer.schema) if f"{leaf.path}.".startswith(f"{column}.")]
    leaves = [n for n in own if _is_binary(footer.schema.column(n))]
    chunks = (footer.row_group(group).column(n) for group in range(footer.num_row_groups) for n in leaves)
    return bool(leaves) and all(one.statistics and one.statistics.null_count == 0 for one in chunks)


def _is_binary(leaf: pq.ColumnSchema) -> bool:
    return bool(leaf.physical_type == "BYTE_ARRAY" and leaf.logical_type.type == "NONE")


def _check_columns(uri: str, schema: pa.Schema, columns: Collection[Column]) -> None:
    fix = f"Correct the source in the recipe; columns: {format_columns(schema.names)}"
    for column in columns:
        if column.name not in schema.names:
            raise UserError(f"no column {column.name!r}", uri, fix)
        if schema.names.count(column.name) > 1:
            raise UserError(
                f"several columns are called {column.name!r}", uri, "Rename or remove all but one"
            )
        found = schema.field(column.name).type
        if not column.fits(found):
            raise UserError(f"column {column.name!r} holds {found}, not {column.holds}", uri, fix)


def _batch_rows(schema: pa.Schema) -> int:
    types = (one.type.value_type if is_list(one.type) else one.type for one in schema)
    return (
        _BATCH_IMAGES if any(holds_pictures(one) or pa.types.is_struct(one) for one in types) else _BATCH_ROWS
    )


def _read_parquet(
    uri: str,
    stream: IO[bytes],
    columns: Collection[Column],
    rows: range,
    names: list[str] | None,
    with_bytes: bool,
) -> Iterator[pa.RecordBatch | Lost]:
    # Without a buffer, Arrow reads a row group whole, which may be the entire file.
    table = pq.ParquetFile(stream, buffer_size=_BUFFER_BYTES, pre_buffer=False)
    _check_columns(uri, table.schema_arrow, columns)
    size = _batch_rows(table.schema_arrow) if with_bytes else _BATCH_ROWS
    if not with_bytes:
        names = [leaf.path for leaf in table.schema if not _is_binary(leaf)]
    end = 0
    for group in range(table.metadata.num_row_groups):
        first, end = end, end + table.metadata.row_group(group).num_rows
        left = range(max(first, rows.start), min(end, rows.stop))
        if not left:
            continue
        batches = table.iter_batches(size, row_groups=[group], columns=names, use_threads=False)
        problem = _FEWER
        try:
            for batch in _slice_batches(batches, first, left, size):
                yield batch
                left = left[len(batch) :]
        except UNREADABLE as error:
            problem = why_damaged(error, f"from row {left.start} on")
        yield from repeat(
            Lost(problem), min(len(left), _MAX_LOST_ROWS) if rows.stop == _ANY_ROWS else len(left)
        )


def _read_arrow(
    uri: str, stream: IO[bytes], columns: Collection[Column], rows: range, names: list[str] | None
) -> Iterator[pa.RecordBatch]:
    schema, batches = open_arrow(stream)
    _check_columns(uri, schema, columns)
    for batch in _slice_batches(batches, 0, rows, _batch_rows(schema)):
        batch.validate(full=True)  # The file's offsets are used as they are, and could point anywhere.
        yield batch if names is None else batch.select(names)


def _slice_batches(
    batches: Iterator[pa.RecordBatch], first: int, rows: range, size: int
) -> Iterator[pa.RecordBatch]:
    """Yield `rows` in slices of at most `size` rows, from batches that begin with row `first`."""
    for batch in batches:
        end = min(first + len(batch), rows.stop)
        for start in range(max(first, rows.start), end, size):
            yield batch.slice(start - first, min(size, end - start))
        if (first := first + len(batch)) >= rows.stop:
            return
