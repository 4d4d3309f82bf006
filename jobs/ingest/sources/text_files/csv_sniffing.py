"""Detect the separator and the header of a delimited table from its first lines.

`csv.Sniffer` is not used, because it relies on character frequencies, which captions distort, and because it
does not handle title rows.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import islice, takewhile

from nextscale.jobs.ingest.sources.tabular.columns import column_key
from nextscale.jobs.ingest.sources.text_files.csv_rows import NO_SEPARATOR, Dialect, is_location, parse_row

_SEPARATORS = {"\t": "tabs", ",": "commas", ";": "semicolons", "|": "bars"}
_DECLARED = re.compile(r'"?sep=([^\w\s"]|\t)"?[,;\s]*', re.IGNORECASE)
"""The pattern of a first line such as `sep=;`, which declares the separator for Excel."""
_ONE_URL = re.compile(r"https?://(?:(?!://|\.\w{3,4}[,;|])\S)+", re.IGNORECASE)
_ONE_FILE_URL = re.compile(rf"{_ONE_URL.pattern}\.\w{{3,4}}", re.IGNORECASE)
"""The pattern of a line that is a single URL ending in a file extension.

URLs may contain commas, as in `https://a.example/w_300,h_200/cat.jpg`. In a CSV file, only the extension
shows that such a line is one URL and not several cells.
"""
_SAMPLE_ROWS = 64
_ANY_WIDTH = 1 << 20


@dataclass(frozen=True)
class Sniffed:
    """The detected format of a table. `first_row` is the number of lines above its first row of data."""

    dialect: Dialect
    header: list[str] | None
    first_row: int
    notes: tuple[str, ...]


@dataclass(frozen=True)
class _Row:
    """A non-blank row of the sample, with the range of lines that it occupies."""

    start: int
    end: int
    cells: list[str]

    @property
    def is_data(self) -> bool:
        return any(map(is_location, self.cells))


def sniff(lines: Sequence[str], expected: Collection[str], is_table: bool, is_exact: bool) -> Sniffed:
    """Detect a table's separator, header and number of columns from its first lines.

    Args:
        lines: the first lines, with their line ends.
        expected: the names that the table's columns may have.
        is_table: whether the file has a table's extension, and not that of a plain list.
        is_exact: whether the lines are known to be standard CSV with commas.
    """
    declared = _DECLARED.fullmatch(lines[0]) if lines else None
    top = 1 if declared else 0
    separators = [","] if is_exact else [declared[1]] if declared else _SEPARATORS
    samples = {one: _sample(lines, top, one, is_exact) for one in separators}
    one_url = _ONE_FILE_URL if is_table else _ONE_URL
    likeliest = "," if is_exact else _likeliest_separator(samples, lines, one_url)
    samples[NO_SEPARATOR] = samples[","] if is_exact else _sample(lines, top, NO_SEPARATOR, is_exact)
    separator, header = _named_header(samples, set(map(column_key, expected)) - {""}, likeliest)
    rows = samples[separator]
    if not rows:
        return Sniffed(Dialect(",", 0), None, top, ())
    header = header or _unknown_header(rows)
    below = [row for row in rows if header is None or row.start >= header.end]
    width = _width(header, below)
    model = [header] if header else below
    spaced = all(len(row.cells) > 1 and all(cell[:1] in ("", " ") for cell in row.cells[1:]) for row in model)
    dialect = Dialect(separator, width, spaced)
    if is_exact:  # A workbook's rows end at their last value.
        separator, spaced = ",", False
        dialect = Dialect(",", width if header else max(len(row.cells) for row in rows), is_exact=True)
    notes = (
        [] if separator in (",", NO_SEPARATOR) else [f"separated by {_SEPARATORS.get(separator, separator)}"]
    )
    if header is None:
        return Sniffed(dialect, None, top, (*notes, "no header"))
    first_row = header.end
    if any(
        row.is_data and all(row.cells[:width]) and len(row.cells) >= width
        for row in rows[: rows.index(header)]
    ):
        first_row = top  # There is data above the header, as after sorting or shuffling the lines.
        notes.append(f"the header is line {header.start + 1}, between rows")
    elif header is not rows[0]:
        notes.append(f"the header is line {header.start + 1}, and the lines above it are skipped")
    names = parse_row(lines[header.start :], Dialect(separator, _ANY_WIDTH, spaced))[1]
    return Sniffed(dialect, names[:width], first_row, tuple(notes))


def _sample(lines: Sequence[str], start: int, separator: str, is_exact: bool) -> list[_Row]:
    rows: list[_Row] = []
    while start < len(lines) and len(rows) < _SAMPLE_ROWS:
        used, cells, problem = parse_row(
            islice(lines, start, None), Dialect(separator, _ANY_WIDTH, is_exact=is_exact)
        )
        if problem or any(map(str.strip, cells)):
            rows.append(_Row(start, start + used, cells or lines[start].rstrip("\r\n").split(separator)))
        start += used
    return rows


def _named_header(samples: dict[str, list[_Row]], keys: set[str], likeliest: str) -> tuple[str, _Row | None]:
    """Return the separator and the header row that match the most expected column names.

    If no row is such a header, return `likeliest` and None.
    """

    def names(row: _Row) -> int:
        return 0 if row.is_data else len(keys & set(map(column_key, row.cells)))

    found = ((separator, row) for separator, rows in samples.items() for row in rows if names(row) > 1)
    if best := max(found, key=lambda one: names(one[1]), default=None):
        return best
    # A single matching name may just be a title, or a one-word caption.
    rows = samples[likeliest]
    if len(rows) > 1 and len(rows[0].cells) == names(rows[0]) == 1 and not any(row.is_data for row in rows):
        return NO_SEPARATOR, samples[NO_SEPARATOR][0]  # The table has one column, whose texts contain commas.
    above = takewhile(lambda row: not row.is_data, rows)
    return likeliest, next(
        (row for row in above if names(row) and len(row.cells) >= _usual_width(rows)), None
    )


def _likeliest_separator(
    samples: dict[str, list[_Row]], lines: Sequence[str], one_url: re.Pattern[str]
) -> str:
    """Choose the separator that splits most rows, isolates file names and URLs, and gives equal widths."""

    def score(separator: str) -> tuple[bool, int, int]:
        rows = samples[separator]
        width = _usual_width(rows)
        return (
            separator == "\t",
            sum(row.is_data for row in rows),
            sum(len(row.cells) == width for row in rows),
        )

    def splits(rows: list[_Row]) -> bool:
        split = [row for row in rows if len(row.cells) > 1]
        whole_urls = [row for row in split if one_url.fullmatch(lines[row.start].strip())]
        return 2 * (len(split) - len(whole_urls)) >= len(rows) > 0

    return max((one for one, rows in samples.items() if splits(rows)), key=score, default=NO_SEPARATOR)


def _usual_width(rows: Sequence[_Row]) -> int:
    """Return the commonest number of cells per row. Ties go to the lowest, as stray separators add cells."""
    widths = Counter(len(row.cells) for row in rows)
    return max(widths, key=lambda width: (widths[width], width > 1, -width))


def _unknown_header(rows: list[_Row]) -> _Row | None:
    """Guess the header row when no column name is known, or return None if no row could be one.

    The guess is the last plausible row above the data. If no row looks like data, it is the first plausible
    row.
    """
    first_data = next((number for number, row in enumerate(rows) if row.is_data), None)
    width = _usual_width(rows[first_data or 0 :])
    above = rows if first_data is None else rows[:first_data][::-1]
    return next((row for row in above if _could_be_header(row, width)), None)


def _could_be_header(row: _Row, width: int) -> bool:
    names = [cell.strip() for cell in row.cells if cell.strip()]
    # Pandas leaves the column of its index without a name.
    is_full = len(names) >= max(min(width, 2), width - 1)
    if width == 1 and "/" in row.cells[0]:  # This is probably a mistyped URL.
        return False
    return is_full and all(len(name.split()) <= 3 and not name.startswith("#") for name in names)


def _width(header: _Row | None, rows: list[_Row]) -> int:
    """Return a table's number of columns, not counting trailing columns that are unnamed and mostly empty."""
    if header is None:
        return _usual_width(rows)
    width = len(header.cells)
    while not header.cells[width - 1].strip():
        if 2 * sum(len(row.cells) >= width and bool(row.cells[width - 1].strip()) for row in rows) > len(
            rows
        ):
            break
        width -= 1
    return width
