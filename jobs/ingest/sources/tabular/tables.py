"""Read the row counts, schemas and rows of untrusted Parquet files, and account for rows lost to damage."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import chain, islice, repeat
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.files import UNREADABLE, why_damaged
from nextscale.jobs.ingest.sources.tabular.columns import format_columns
from nextscale.jobs.ingest.sources.tabular.values import Row

_BUFFER_BYTES = 1 << 20
_FEWER = "the file has fewer rows"


@dataclass(frozen=True)
class Column:
    """A Parquet column that a source requires, with a test of its type and a description for errors."""

    name: str
    holds: str = "anything"
    fits: Callable[[pa.DataType], bool] = lambda _type: True


@dataclass(frozen=True)
class Lost:
    """A placeholder for a Parquet row that damage has made unreadable, with a description of the damage."""

    problem: str


def parquet_files(files: Sequence[FileInfo]) -> list[FileInfo]:
    """Return the files that have a Parquet extension."""
    return [file for file in files if file.uri.lower().endswith((".parquet", ".parq", ".pq"))]


def count_rows(file: FileInfo) -> int:
    """Return the number of rows that a Parquet file declares. A damaged file counts as one lost row.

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
    """Read a Parquet file's row count. The result is cached per file version, since discovery repeats."""
    with storage.open_input(file.uri) as stream:
        return int(pq.ParquetFile(stream).metadata.num_rows)


def read_schema(file: FileInfo) -> pa.Schema | None:
    """Return the schema of a Parquet file, or None if the file is too damaged to have one.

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
        return pq.ParquetFile(stream).schema_arrow


def iter_rows(
    uri: str,
    columns: Sequence[Column],
    start: int = 0,
    count: int | None = None,
    *,
    others: bool = True,
    batch_rows: int = 256,
    with_bytes: bool = True,
) -> Iterator[tuple[str, Row | Lost]]:
    """Yield `(location, row)` for a range of a Parquet file's rows. A damaged row is yielded as `Lost`.

    Row groups outside the range are not read. Damage in a row group affects only that group's rows.

    Args:
        uri: the Parquet file.
        columns: the required columns.
        start: the index of the first row.
        count: the number of rows according to the listing. None reads to the end of the file.
        others: whether to return all other columns too.
        batch_rows: the number of rows that are in memory at once.
        with_bytes: whether to read binary values. Without them, an image struct has only its path.

    Raises:
        UserError: a column is missing, or has the wrong type.
        OSError: the file cannot be read at the moment.
    """
    with storage.open_input(uri) as stream:
        table: pq.ParquetFile | None = None
        problem = _FEWER
        try:
            # Without a buffer, Arrow reads a row group whole, which may be the entire file.
            table = pq.ParquetFile(stream, buffer_size=_BUFFER_BYTES, pre_buffer=False)
        except UNREADABLE as error:
            problem = why_damaged(error, "as a table")
        known = 1 if table is None else table.metadata.num_rows
        rows = range(start, known if count is None else start + count)
        read: Iterator[Row | Lost] = iter(())
        if table is not None:
            _check_columns(uri, table.schema_arrow, columns)
            names = None if others else [column.name for column in columns]
            if not with_bytes:
                names = [leaf.path for leaf in table.schema if not _is_binary(leaf)]
            read = _read_groups(table, rows, names, batch_rows)
        for number, row in zip(rows, chain(read, repeat(Lost(problem))), strict=False):
            yield f"{uri}#{number:09d}", row


def count_values(file: FileInfo, column: str) -> list[tuple[Any, int]] | None:
    """Return each value of a Parquet column with its number of rows, reading no other column.

    The result is None if the file has no such column of plain values, or is damaged.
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
    with storage.open_input(file.uri) as stream:
        footer = pq.ParquetFile(stream).metadata
    own = [n for n, leaf in enumerate(footer.schema) if f"{leaf.path}.".startswith(f"{column}.")]
    leaves = [n for n in own if _is_binary(footer.schema.column(n))]
    chunks = (footer.row_group(group).column(n) for group in range(footer.num_row_groups) for n in leaves)
    return bool(leaves) and all(one.statistics and one.statistics.null_count == 0 for one in chunks)


def _is_binary(leaf: pq.ColumnSchema) -> bool:
    return bool(leaf.physical_type == "BYTE_ARRAY" and leaf.logical_type.type == "NONE")


def _check_columns(uri: str, schema: pa.Schema, columns: Sequence[Column]) -> None:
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


def _read_groups(
    table: pq.ParquetFile, rows: range, names: list[str] | None, batch_rows: int
) -> Iterator[Row | Lost]:
    """Yield the file's rows within a range, or `Lost` for damaged rows, reading only their row groups."""
    end = 0
    for group in range(table.metadata.num_row_groups):
        first, end = end, end + table.metadata.row_group(group).num_rows
        left = range(max(first, rows.start), min(end, rows.stop))
        if not left:
            continue
        batches = table.iter_batches(batch_rows, row_groups=[group], columns=names, use_threads=False)
        problem = _FEWER
        try:
            for row in islice(_rows_after(batches, left.start - first), len(left)):
                yield row
                left = left[1:]
        except UNREADABLE as error:
            problem = why_damaged(error, f"from row {left.start} on")
        yield from repeat(Lost(problem), len(left))


def _rows_after(batches: Iterator[pa.RecordBatch], skipped: int) -> Iterator[Row]:
    """Yield the rows of batches, except the first `skipped` rows, which are not converted to scalars."""
    for batch in batches:
        if skipped < len(batch):
            for scalars in zip(*batch.slice(skipped).columns, strict=True):
                yield dict(zip(batch.schema.names, scalars, strict=True))
        skipped = max(0, skipped - len(batch))
