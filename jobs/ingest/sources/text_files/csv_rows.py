"""Split the next row of a delimited table into cells, without letting a stray quote swallow other rows."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any

from nextscale.jobs.ingest.sources.names import PICTURES, VIDEOS

MAX_ROW_BYTES = 1 << 20
MAX_ROW_LINES = 1000

NO_SEPARATOR = "\x1f"
"""The separator used for a table with one column. It is a control character that texts do not contain."""

_LOCATION = re.compile(
    r"(https?|s3|gs|ftp)://\S+|[^\n]*[^\s.]\.(?P<ending>[a-z][a-z0-9]{1,4}|3gp)", re.IGNORECASE
)


@dataclass(frozen=True)
class Dialect:
    """The format of a table's rows: the separator, the number of columns, and whether a space follows it."""

    separator: str
    width: int
    spaced: bool = False
    is_exact: bool = False
    """Whether the quoting is known to be right. Cells beyond the last column are then unnamed notes."""


def is_location(cell: str) -> bool:
    """Return whether a cell looks like a URL or a file name, which a header's cells do not."""
    return len(cell) < 4096 and _LOCATION.fullmatch(cell.strip()) is not None


def parse_row(lines: Iterable[str | None], dialect: Dialect) -> tuple[int, list[str], str | None]:
    """Parse the first row in `lines`, and return `(lines used, cells, problem)`.

    If the row cannot be parsed, there are no cells, and `problem` says why.

    Args:
        lines: the lines with their line ends. None stands for a line that is too long. Only the row's own
            lines are consumed, unless a quote is not closed.
        dialect: the table's dialect.
    """
    rest = iter(lines)
    first = next(rest)
    if first is None:
        return 1, [], f"a line of more than {MAX_ROW_BYTES} bytes"
    # Most lines have no quote, and splitting them takes less time than building a parser.
    is_plain = '"' not in first and not dialect.spaced and len(first) < csv.field_size_limit()
    if is_plain and len(cells := _split(first, dialect)) == dialect.width > 1:
        return 1, cells, None
    return _parse_quoted(first, rest, dialect)


def _parse_quoted(
    first: str, rest: Iterator[str | None], dialect: Dialect
) -> tuple[int, list[str], str | None]:
    taken = [first]
    try:
        cells = next(_reader(_take_row_lines(taken, rest, dialect.width), dialect, strict=True))
    except csv.Error as error:
        if "field limit" in str(error) and len(taken) == 1:
            return 1, [], f"a cell of more than {csv.field_size_limit()} characters"
        cells = None
    if (
        cells is not None
        and len(taken) > 1
        and not dialect.is_exact
        and _swallows_rows(taken, cells, dialect)
    ):
        cells = None
    if cells is not None and _fits(cells, dialect):
        return len(taken), cells[: dialect.width], None
    if (cells is None or len(taken) == 1) and (repaired := _parse_nonstandard(first, dialect)):
        return 1, repaired[: dialect.width], None
    if cells is None and len(taken) == MAX_ROW_LINES:
        return 1, [], f"a quote that is not closed within a row's limit of {MAX_ROW_LINES:,} lines"
    if cells is None:
        return 1, [], f"a quote that is not closed where its cell ends: {first.strip()[:80]!a}"
    problem = f"{len(cells)} cells instead of {dialect.width}; a text with {dialect.separator!r} needs quotes"
    return len(taken), [], f"{problem}: {first.strip()[:80]!a}"


def _reader(lines: Iterable[str], dialect: Dialect, **options: Any) -> Iterator[list[str]]:
    return csv.reader(lines, delimiter=dialect.separator, **{"skipinitialspace": dialect.spaced, **options})


def _take_row_lines(taken: list[str], rest: Iterator[str | None], width: int) -> Iterator[str]:
    """Feed the CSV parser the lines of one row, which may span several lines because of quoted cells.

    Yield `taken[0]`, then lines from `rest` until a limit on a row's size is reached. Each line from `rest`
    is also appended to `taken`, so that the caller knows which lines were consumed.
    """
    yield taken[0]
    size, closed = len(taken[0]), 0
    for line in islice(rest, MAX_ROW_LINES - 1):
        if line is None or (size := size + len(line)) > MAX_ROW_BYTES or closed > width:
            return
        closed += '"' in line.replace('""', "")  # A row cannot close more quoted cells than it has columns.
        taken.append(line)
        yield line


def _fits(cells: list[str], dialect: Dialect) -> bool:
    """Return whether a row has no more cells than the table has columns, ignoring trailing empty cells."""
    if len(cells) <= dialect.width or dialect.is_exact:
        return True
    # In `a.jpg,a cat, asleep,` the empty cell belongs to the last column, and a comma in the text has pushed
    # it out.
    is_shifted = any(cell.startswith(" ") for cell in cells[1 : dialect.width])
    return not is_shifted and not any(map(str.strip, cells[dialect.width :]))


def _split(line: str, dialect: Dialect) -> list[str]:
    """Split a line at its separators, treating quotes as ordinary characters."""
    return line.rstrip("\r\n").split(dialect.separator)


def _swallows_rows(lines: list[str], cells: list[str], dialect: Dialect) -> bool:
    """Guess whether a multi-line row is really several rows, joined by stray quotes that happen to match."""
    first, *others = (_split(line, dialect) for line in lines)
    rows = [row for row in others if len(row) >= dialect.width]
    if len(cells) < dialect.width or not _fits(cells, dialect):
        return bool(rows)
    # A multi-line text may have a comma in each line, but rarely a file name or URL in the same column as the
    # first line.
    ends = [end for end in (0, -1) if len(first) >= dialect.width and is_location(first[end].strip('"'))]
    return any(_names_media(row[end].strip('"')) for row in rows for end in ends)


def _names_media(cell: str) -> bool:
    """Return whether a cell is a URL or the name of an image or video, unlike `np.array`."""
    found = _LOCATION.fullmatch(cell.strip()) if len(cell) < 4096 else None
    return found is not None and (found["ending"] is None or found["ending"].lower() in PICTURES | VIDEOS)


def _parse_nonstandard(line: str, dialect: Dialect) -> list[str] | None:
    """Parse a line that is not standard CSV by trying other quoting conventions.

    Return the first result that has one cell per column, or None.
    """
    readings = []
    if '\\"' in line:  # Spark and MySQL escape quotes with a backslash.
        readings.append(_within_line(line, dialect, escapechar="\\", strict=True))
    if dialect.separator in ("\t", NO_SEPARATOR):  # Such files are often written without any quoting.
        readings.append(_split(line, dialect))
    readings += [_within_line(line, dialect), _within_line(line, dialect, skipinitialspace=True, strict=True)]
    return next((cells for cells in readings if cells and len(cells) == dialect.width), None)


def _within_line(line: str, dialect: Dialect, **options: Any) -> list[str] | None:
    """Parse a single line into cells. Return None if it is malformed or ends inside quotes."""
    try:
        rows = list(_reader([line, "\n"], dialect, **options))
    except csv.Error:
        return None
    return rows[0] if len(rows) == 2 else None
