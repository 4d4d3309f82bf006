"""Read the rows of a table in any format as Python values, starting at any row.

The formats are Parquet and Arrow (`tabular/columnar.py`), JSON, and delimited tables including Excel
workbooks (`text_files/`). A kind of source only maps the cells of a `TableRow` to a record.

A row's name is its file and its position: the index of the row in Parquet, Arrow and workbooks, or else its
offset in bytes. The id of an unreadable row comes from its name, and that of any other row from its content.
"""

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
from nextscale.jobs.ingest.sources.tabular.columnar import (
    Column,
    Lost,
    count_rows,
    is_columnar,
    iter_batches,
    read_schema,
)
from nextscale.jobs.ingest.sources.tabular.values import is_bytes, is_list, to_rows
from nextscale.jobs.ingest.sources.text_files.delimited import is_table, open_table
from nextscale.jobs.ingest.sources.text_files.json_array import MAX_ELEMENT_BYTES
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json, is_zipped_json, iter_records
from nextscale.jobs.ingest.sources.text_files.lines import Opener
from nextscale.jobs.ingest.sources.text_files.workbooks import WorkbookError, is_workbook

FIRST_ROWS = 100
MAX_DEPTH = 100
"""The maximum nesting of a JSON row. Deeper values would overflow the stack when they are converted."""

# Tools that export tables write NaN for empty cells.
_DECODER = json.JSONDecoder(parse_constant=lambda name: None if name == "NaN" else float(name))
_TOO_DEEP = f"nested more than {MAX_DEPTH} levels deep"


@dataclass(slots=True)  # A frozen class takes three times as long to build.
class TableRow:
    """A row of a table. A row that cannot be read has a reason and no cells.

    An empty cell is None. Bytes that cannot be decoded become lone surrogates, which `is_text` refuses.
    """

    start: int
    """The position from which the row is read again."""
    place: str
    cells: Mapping[str, Any] = field(default_factory=dict)
    reason: str | None = None
    detail: str | None = None
    value: Any = None
    """The value of a JSON row that is not an object. Such a row has the reason `not_json`."""


def is_any_table(file: FileInfo) -> bool:
    """Return whether a file has the extension of a format that `iter_table` reads."""
    return is_json(file.uri) or is_table(file.uri) or is_columnar(file.uri)


def iter_table(
    uri: str,
    start: int = 0,
    count: int | None = None,
    expected: Collection[str] = (),
    *,
    required: Collection[Column] = (),
    others: bool = True,
    with_bytes: bool = True,
    by_line: bool = False,
    offset: int = 0,
    max_row_bytes: int = MAX_ELEMENT_BYTES,
    opener: Opener | None = None,
) -> Iterator[TableRow]:
    """Yield a table's rows. If a text file breaks off, its last row has the reason `damaged`.

    Args:
        uri: the table. A file with an unknown extension is read as a delimited table.
        start: the `start` of the first row, or 0 for the beginning of the file.
        count: the maximum number of rows. A `damaged` row that follows them is yielded too, because reading
            cannot start there. A Parquet or Arrow file must have this many rows.
        expected: column names that help to find the header of a delimited table.
        required: the columns that a Parquet or Arrow file must have.
        others: whether the other columns of such a file are needed too.
        with_bytes: whether the binary values of a Parquet file are needed. They are most of its size.
        by_line: whether the position of a JSON row is its index, counting empty lines, and not its offset.
        offset: with `by_line`, the offset of the row `start`. Without it, the earlier lines are read too.
        max_row_bytes: the size above which a JSON row is not parsed.
        opener: the function that opens a file that is not directly in storage, such as a zip member.

    Raises:
        UserError: the file's format does not match its extension, or it lacks a required column.
    """
    if is_columnar(uri):
        batches = iter_batches(
            uri, required, start, count, others=others, with_bytes=with_bytes, opener=opener
        )
        rows = _columnar_rows(uri, start, batches)
    elif is_json(uri) or is_zipped_json(uri):
        rows = _json_rows(uri, start, offset if by_line else start, by_line, max_row_bytes, opener)
    else:
        rows = _delimited_rows(uri, start, expected, opener)
    for number, row in enumerate(rows):
        if number == count and row.reason != "damaged":
            return
        yield row


def first_rows(file: FileInfo, expected: Collection[str] = ()) -> list[TableRow]:
    """Return rows that show a table's columns. For Parquet and Arrow, one row is built from the schema."""
    if is_columnar(file.uri) and (schema := read_schema(file)) is not None:
        return [TableRow(0, file.uri, {one.name: _sample_value(one.type) for one in schema})]
    return list(islice(iter_table(file.uri, expected=expected), FIRST_ROWS))


def describe_unreadable(file: FileInfo) -> str | None:
    """Return why a workbook gives no table, for a listing that ignores it. Other files give None."""
    try:
        if is_workbook(file.uri):
            open_table(file.uri)
    except WorkbookError as error:
        return f"{error.what}. {error.fix}"
    return None


def split_table(
    file: FileInfo, size: int, expected: Collection[str] = (), *, by_line: bool = False
) -> Iterator[tuple[int, int]]:
    """Split a table into shards of `size` rows, and yield the start and the number of rows of each."""
    if is_columnar(file.uri):
        total = count_rows(file)
        yield from ((start, min(size, total - start)) for start in range(0, total, size))
        return
    start = count = 0
    for row in iter_table(file.uri, expected=expected, by_line=by_line):
        # Reading cannot start at a `damaged` row, so it stays in the shard of the row before it.
        if count >= size and row.reason != "damaged":
            yield start, count
            count = 0
        start, count = start if count else row.start, count + 1
    if count:
        yield start, count


def iter_shard(file: FileInfo, start: int, size: int, expected: Collection[str] = ()) -> Iterator[TableRow]:
    """Yield the rows of the shard that `split_table` has begun at `start`."""
    count = min(size, count_rows(file) - start) if is_columnar(file.uri) else size
    return iter_table(file.uri, start, count, expected)


def _sample_value(type_: pa.DataType) -> Any:
    """Build a value with the structure of an Arrow type: empty bytes for binary fields, or else None."""
    if is_list(type_):
        return [_sample_value(type_.value_type)]
    if pa.types.is_struct(type_):
        return {one.name: _sample_value(one.type) for one in type_}
    return b"" if is_bytes(type_) else None


def _columnar_rows(uri: str, start: int, batches: Iterator[pa.RecordBatch | Lost]) -> Iterator[TableRow]:
    rows = (row for batch in batches for row in ([batch] if isinstance(batch, Lost) else to_rows(batch)))
    for number, row in enumerate(rows, start):
        if isinstance(row, Lost):
            yield TableRow(number, f"{uri}#{number:09d}", reason="not_parquet", detail=row.problem)
        else:
            yield TableRow(number, f"{uri}#{number:09d}", row)


def _delimited_rows(
    uri: str, start: int, expected: Collection[str], opener: Opener | None
) -> Iterator[TableRow]:
    try:
        table = open_table(uri, expected, opener)
    except WorkbookError as error:  # An unrelated workbook in a source's folder must not end the run.
        yield TableRow(0, f"{uri}#{0:012d}", reason="not_csv", detail=f"{error.what}. {error.fix}")
        return
    by_number = is_workbook(uri)  # Its offsets would depend on how each cell is written out.
    for row in table.rows(0 if by_number else start):
        cells = {} if row.reason else {name: row.cells.get(name) or None for name in table.columns}
        position, digits = (row.number, 9) if by_number else (row.offset, 12)
        if position >= start:
            yield TableRow(position, f"{uri}#{position:0{digits}d}", cells, row.reason, row.problem)


def _json_rows(
    uri: str, start: int, first_offset: int, by_line: bool, limit: int, opener: Opener | None
) -> Iterator[TableRow]:
    digits, position, lines = 9 if by_line else 12, start, start if first_offset else 0
    try:
        for offset, text in iter_records(uri, limit, first_offset, opener):
            position, lines = lines if by_line else offset, lines + 1
            if text != b"" and position >= start:
                yield _parse_json_row(position, f"{uri}#{position:0{digits}d}", text, limit)
    except OSError as error:
        position = lines if by_line else position
        detail = why_damaged(error, f"from line {lines} on" if by_line else f"after byte {position}")
        yield TableRow(position, f"{uri}#{position:0{digits}d} damaged", reason="damaged", detail=detail)


def _parse_json_row(start: int, place: str, data: bytes | None, limit: int) -> TableRow:
    if data is None:
        return TableRow(start, place, reason="too_many_bytes", detail=f"a row of more than {limit} bytes")
    try:
        # A file that was joined from several has a byte order mark at the start of each part.
        value = _DECODER.decode(data.decode("utf-8", "surrogatepass").removeprefix("\ufeff"))
    except RecursionError:
        return TableRow(start, place, reason="not_json", detail=_TOO_DEEP)
    except ValueError as error:
        beginning = data[:60].decode("utf-8", "replace")
        detail = f"{one_line(error)}, so this is not JSON: {beginning!a}"
        return TableRow(start, place, reason="not_json", detail=detail)
    if data.count(b"[") + data.count(b"{") > MAX_DEPTH and _is_too_deep(value):
        return TableRow(start, place, reason="not_json", detail=_TOO_DEEP)
    if not isinstance(value, dict):
        return TableRow(start, place, reason="not_json", detail="the row is not a JSON object", value=value)
    return TableRow(start, place, value)


def _is_too_deep(value: Any) -> bool:
    level = [value] if isinstance(value, dict | list) else []
    for _ in range(MAX_DEPTH):
        values = (one.values() if isinstance(one, dict) else one for one in level)
        if not (level := [one for some in values for one in some if isinstance(one, dict | list)]):
            return False
    return True
