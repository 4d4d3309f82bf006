"""Read CSV, TSV and other delimited tables as programs, spreadsheets and people write them.

A file that Python's `csv` wrote is read as `csv` reads it. In any other, each line below the header is blank,
belongs to a row, or is a row with a `problem`: a mistake costs its own row only.
"""

from __future__ import annotations

import codecs
import re
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from itertools import count

from nextscale.infra.text import line_decoder
from nextscale.jobs.sources.columns import find_column
from nextscale.jobs.sources.files import DAMAGE, why_damaged
from nextscale.jobs.sources.text_files.csv_rows import MAX_ROW_BYTES, Dialect, parse_row
from nextscale.jobs.sources.text_files.csv_sniffing import sniff
from nextscale.jobs.sources.text_files.lines import (
    Opener,
    iter_raw_lines,
    open_content,
    read_head,
    require_text,
    whole_lines,
)

_TABLE = re.compile(r".*\.(csv|tsv|tab|psv)(\.(gz|zst|zstd|bz2|xz))?", re.IGNORECASE | re.DOTALL)


@dataclass(frozen=True)
class Row:
    """A row of a table.

    Attributes:
        offset: where `Table.rows` finds it again.
        number: counts from 0 where reading started. Empty lines do not count; rows of blank cells do.
        line: its first line in the file, from 1, if reading started at the top.
        cells: by column, not stripped. A short row lacks its last columns. Bytes whose encoding cannot be
            told are lone surrogates, which `is_text` refuses.
        problem: why the row cannot be read; it then has no cells.
        reason: for its record, `not_csv`; `damaged` if the rest of a compressed file is lost.
    """

    offset: int
    number: int
    line: int
    cells: Mapping[str, str]
    problem: str | None = None
    reason: str | None = None


@dataclass(frozen=True)
class Table:
    """A delimited file, as `open_table` found it.

    Attributes:
        columns: their names, stripped; `1`, `2`, ... if there is no header. An empty file has none.
        notes: how the file differs from a plain CSV with a header, in phrases for users.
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
        """The column with the first of these names that there is; see `find_column`."""
        return find_column(self.columns, names, self.uri)

    def rows(self, start: int = 0) -> Iterator[Row]:
        """The rows that are not blank, from the one at offset `start` on; 0 means all.

        Damage to a compressed file gives a last row with a problem.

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
    """Whether a file has the name of a delimited table, compressed or not."""
    return _TABLE.fullmatch(uri) is not None


def open_table(uri: str, expected: Collection[str] = (), opener: Opener | None = None) -> Table:
    """Find the encoding, separator and header of a table from its first lines.

    Args:
        uri: the file.
        expected: names that its columns may have, which tell the header from titles above it.
        opener: for a file that is not in a store by itself.

    Raises:
        UserError: the file is no text, but a workbook or a Git LFS pointer, for example.
        OSError: it cannot be read at the moment.
    """
    head = whole_lines(read_head(uri, opener))
    require_text(head, uri)
    mark = len(codecs.BOM_UTF8) if head.startswith(codecs.BOM_UTF8) else 0
    decode, lines = line_decoder(head[mark:]), head[mark:].splitlines(keepends=True)
    found = sniff([_text(line, decode) for line in lines], expected, is_table(uri))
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
    """The decoded lines of a file from the current row on; None for one that is too long."""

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
        """Whether the file has a line that far ahead, which is read if it is the next."""
        if index == len(self._ahead) and (found := next(self._lines, None)):
            size, line = found
            self._ahead.append((size, None if line is None else _text(line, self._decode)))
        return index < len(self._ahead)

    def drop(self, lines: int) -> int:
        """Advance by some lines, and return their length in bytes."""
        return sum(self._ahead.popleft()[0] for _ in range(lines))


def _text(line: bytes, decode: Callable[[bytes], str | None]) -> str:
    return decode(line) or line.decode("utf-8", "surrogateescape")
