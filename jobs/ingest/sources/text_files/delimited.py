"""Read CSV, TSV and other delimited tables, as programs, spreadsheets and people write them.

A file that Python's `csv` wrote is read exactly as `csv` reads it. In any other file, each line below the
header is blank, belongs to a row, or is a row with a `problem`. So a mistake affects only its own row.
"""

from __future__ import annotations

import codecs
import re
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from itertools import count

from nextscale.infra.files.text import line_decoder
from nextscale.jobs.ingest.sources.files import DAMAGE, why_damaged
from nextscale.jobs.ingest.sources.tabular.columns import find_column
from nextscale.jobs.ingest.sources.text_files.csv_rows import MAX_ROW_BYTES, Dialect, parse_row
from nextscale.jobs.ingest.sources.text_files.csv_sniffing import sniff
from nextscale.jobs.ingest.sources.text_files.lines import (
    Opener,
    iter_raw_lines,
    open_content,
    read_head,
    require_text,
    whole_lines,
)
from nextscale.jobs.ingest.sources.text_files.workbooks import is_workbook

_TABLE = re.compile(r".*\.(csv|tsv|tab|psv)(\.(gz|zst|zstd|bz2|xz))?", re.IGNORECASE | re.DOTALL)


@dataclass(slots=True)
class Row:
    """A row of a delimited table, with its cells or the reason why it cannot be read.

    Attributes:
        offset: the byte offset from which `Table.rows` reads this row again.
        number: the row's index, from 0 where reading started. Empty lines are not counted, but rows of blank
            cells are.
        line: the row's first line in the file, from 1. It is only correct if reading started at the top.
        cells: the unstripped cells, keyed by column. A short row lacks its last columns. Bytes of unknown
            encoding become lone surrogates, which `is_text` refuses.
        problem: a description of why the row cannot be read. Such a row has no cells.
        reason: the reason for an unreadable row's record: `not_csv`, or `damaged` if the rest of a compressed
            file is lost.
    """

    offset: int
    number: int
    line: int
    cells: Mapping[str, str]
    problem: str | None = None
    reason: str | None = None


@dataclass(frozen=True)
class Table:
    """A delimited file with the encoding, separator and header that `open_table` detected.

    Attributes:
        columns: the stripped column names, or `1`, `2` and so on if there is no header. An empty file has no
            columns.
        notes: phrases for the user that say how the file differs from a plain CSV with a header.
    """

    uri: str
    columns: tuple[str, ...]
    has_header: bool
    notes: tuple[str, ...]
    _dialect: Dialect
    _first_row: int
    _lines_above: int
    _decode: Callable[[bytes], str | None]
    _opener: Opener | None

    def find(self, *names: str) -> str | None:
        """Return the column that matches the earliest of `names`, or None; see `find_column`."""
        return find_column(self.columns, names, self.uri)

    def rows(self, start: int = 0) -> Iterator[Row]:
        """Yield the table's non-blank rows from byte offset `start` on. A `start` of 0 yields all rows.

        If a compressed file is damaged, the last row has a `problem` that says so.

        Raises:
            OSError: the file cannot be read at the moment.
        """
        offset, number, line = start or self._first_row, 0, self._lines_above + 1
        try:
            with open_content(self.uri, offset, self._opener) as stream:
                lines = _Lookahead(iter_raw_lines(stream, MAX_ROW_BYTES), self._decode)
                while lines.has(0):
                    used, cells, problem = parse_row(lines, self._dialect)
                    if problem or any(map(str.strip, cells)):
                        named = dict(zip(self.columns, cells, strict=False))
                        yield Row(offset, number, line, named, problem, "not_csv" if problem else None)
                    number += bool(problem or cells)
                    line += used
                    offset += lines.drop(used)
        except DAMAGE as error:
            yield Row(offset, number, line, {}, why_damaged(error, f"from byte {offset} on"), "damaged")


def is_table(uri: str) -> bool:
    """Return whether a file name has the extension of a delimited table, compressed or not, or a workbook."""
    return _TABLE.fullmatch(uri) is not None or is_workbook(uri)


def open_table(uri: str, expected: Collection[str] = (), opener: Opener | None = None) -> Table:
    """Open a delimited table, detecting its encoding, separator and header from its first lines.

    Args:
        uri: the table's file.
        expected: the names that its columns may have. They distinguish the header from titles above it.
        opener: the function that opens a file that is not directly in storage, such as a zip member.

    Raises:
        UserError: the file is not text, but a Git LFS pointer, for example.
        WorkbookError: the file is a workbook that does not give one table.
        OSError: the file cannot be read at the moment.
    """
    head = whole_lines(read_head(uri, opener))
    require_text(head, uri)
    mark = len(codecs.BOM_UTF8) if head.startswith(codecs.BOM_UTF8) else 0
    decode, lines = line_decoder(head[mark:]), head[mark:].splitlines(keepends=True)
    found = sniff([_text(line, decode) for line in lines], expected, is_table(uri), is_workbook(uri))
    names = found.header or [str(number + 1) for number in range(found.dialect.width)]
    columns = tuple(name.strip().encode("utf-8", "replace").decode() for name in names)
    first_row = mark + sum(map(len, lines[: found.first_row]))
    return Table(
        uri,
        columns,
        found.header is not None,
        found.notes,
        found.dialect,
        first_row,
        found.first_row,
        decode,
        opener,
    )


class _Lookahead:
    """A lookahead buffer of a file's decoded lines, from the current row on. An overlong line is None."""

    def __init__(
        self, lines: Iterator[tuple[int, bytes | None]], decode: Callable[[bytes], str | None]
    ) -> None:
        self._lines, self._decode = lines, decode
        self._ahead: deque[tuple[int, str | None]] = deque()

    def __iter__(self) -> Iterator[str | None]:
        for index in count():
            if not self.has(index):
                return
            yield self._ahead[index][1]

    def has(self, index: int) -> bool:
        """Return whether there is a line `index` lines ahead, reading it if it is the next unread line."""
        if index == len(self._ahead) and (found := next(self._lines, None)):
            size, line = found
            self._ahead.append((size, None if line is None else _text(line, self._decode)))
        return index < len(self._ahead)

    def drop(self, lines: int) -> int:
        """Discard the next `lines` lines from the buffer, and return their total length in bytes."""
        return sum(self._ahead.popleft()[0] for _ in range(lines))


def _text(line: bytes, decode: Callable[[bytes], str | None]) -> str:
    return decode(line) or line.decode("utf-8", "surrogateescape")
