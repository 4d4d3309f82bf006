"""Read the rows of a Parquet, JSON or delimited table as Python values, starting at any row."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

import pyarrow as pa

from nextscale.infra.errors import one_line
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.files import why_damaged
from nextscale.jobs.ingest.sources.tabular.tables import Lost, iter_rows, parquet_files, read_schema
from nextscale.jobs.ingest.sources.tabular.values import Row, is_bytes, is_list, json_value, plain
from nextscale.jobs.ingest.sources.text_files.delimited import is_table, open_table
from nextscale.jobs.ingest.sources.text_files.json_array import MAX_ELEMENT_BYTES
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json, is_zipped_json, iter_records

_BATCH_ROWS = 16
FIRST_ROWS = 100


@dataclass(frozen=True)
class TableRow:
    """A row of a table in any format. A row that cannot be read has a reason and no cells."""

    start: int
    """The position from which the row is read again: its index in Parquet, or else its offset in bytes."""
    place: str
    cells: Mapping[str, Any] = field(default_factory=dict)
    reason: str | None = None
    detail: str | None = None


def is_any_table(file: FileInfo) -> bool:
    """Return whether a file has the extension of Parquet, JSON, JSON Lines or a delimited table."""
    return is_json(file.uri) or is_table(file.uri) or bool(parquet_files([file]))


def iter_table(
    file: FileInfo,
    start: int = 0,
    count: int | None = None,
    expected: Collection[str] = (),
    *,
    with_bytes: bool = True,
) -> Iterator[TableRow]:
    """Yield a table's rows. If a text file breaks off, its last row has the reason `damaged`.

    Args:
        file: the table.
        start: the `start` of the first row, or 0 for the beginning of the file.
        count: the maximum number of rows. A `damaged` row that follows them is yielded too, because reading
            cannot start there. A Parquet file must have this many rows.
        expected: column names that help to find the header of a delimited table.
        with_bytes: whether to read the binary values of a Parquet file, which are most of its size.
    """
    if parquet_files([file]):
        rows = iter_rows(file.uri, [], start, count, batch_rows=_BATCH_ROWS, with_bytes=with_bytes)
        yield from (parquet_row(number, *row) for number, row in enumerate(rows, start))
        return
    has_json = is_json(file.uri) or is_zipped_json(file.uri)
    found = _json_rows(file.uri, start) if has_json else _delimited_rows(file.uri, start, expected)
    for number, row in enumerate(found):
        if number == count and row.reason != "damaged":
            return
        yield row


def first_rows(file: FileInfo, expected: Collection[str] = ()) -> list[TableRow]:
    """Return rows that show a table's columns. For Parquet, that is one row that is built from the schema."""
    if parquet_files([file]) and (schema := read_schema(file)) is not None:
        return [TableRow(0, file.uri, {one.name: _sample_value(one.type) for one in schema})]
    return list(islice(iter_table(file, expected=expected), FIRST_ROWS))


def parquet_row(number: int, place: str, row: Row | Lost) -> TableRow:
    """Convert the Arrow scalars of a Parquet row to Python values."""
    if isinstance(row, Lost):
        return TableRow(number, place, reason="not_parquet", detail=row.problem)
    try:
        return TableRow(number, place, {name: _python_value(scalar) for name, scalar in row.items()})
    except UnicodeDecodeError as error:
        return TableRow(number, place, reason="not_utf8", detail=str(error)[:200])


def _sample_value(type_: pa.DataType) -> Any:
    """Build a value with the structure of an Arrow type: empty bytes for binary fields, or else None."""
    if is_list(type_):
        return [_sample_value(type_.value_type)]
    if pa.types.is_struct(type_):
        return {one.name: _sample_value(one.type) for one in type_}
    return b"" if is_bytes(type_) else None


def _python_value(scalar: Any) -> Any:
    try:
        return scalar.as_py()
    except UnicodeDecodeError:
        raise
    except (ValueError, OverflowError, KeyError):  # An example is a date that Python cannot represent.
        return plain(scalar)


def _delimited_rows(uri: str, start: int, expected: Collection[str]) -> Iterator[TableRow]:
    table = open_table(uri, expected)
    for row in table.rows(start):
        cells = {} if row.reason else {name: row.cells.get(name) or None for name in table.columns}
        yield TableRow(row.offset, f"{uri}#{row.offset:012d}", cells, row.reason, row.problem)


def _json_rows(uri: str, start: int) -> Iterator[TableRow]:
    offset = start
    try:
        for offset, text in iter_records(uri, MAX_ELEMENT_BYTES, start):
            if text != b"":
                yield _json_row(offset, f"{uri}#{offset:012d}", text)
    except OSError as error:
        detail = why_damaged(error, f"after byte {offset}")
        yield TableRow(offset, f"{uri}#{offset:012d} damaged", reason="damaged", detail=detail)


def _json_row(offset: int, place: str, text: bytes | None) -> TableRow:
    if text is None:
        return TableRow(offset, place, reason="not_json", detail=f"more than {MAX_ELEMENT_BYTES} bytes")
    try:
        value = json.loads(text)
        json_value(value)  # This raises now if the value is nested too deeply to be converted later.
    except (ValueError, RecursionError) as error:
        return TableRow(offset, place, reason="not_json", detail=one_line(error))
    if not isinstance(value, dict):
        return TableRow(offset, place, reason="not_json", detail="the row is not a JSON object")
    return TableRow(offset, place, value)
