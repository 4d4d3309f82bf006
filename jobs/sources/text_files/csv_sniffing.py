"""Find the separator and the header of a delimited table in its first lines.

`csv.Sniffer` goes by how often characters occur, which captions mislead, and knows nothing of title rows.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import islice, takewhile

from nextscale.jobs.sources.columns import column_key
from nextscale.jobs.sources.text_files.csv_rows import NO_SEPARATOR, Dialect, is_location, parse_row

_SEPARATORS = {"\t": "tabs", ",": "commas", ";": "semicolons", "|": "bars"}
_DECLARED = re.compile(r'"?sep=([^\w\s"]|\t)"?[,;\s]*', re.IGNORECASE)
"""The first line with which Excel is told the separator."""
_ONE_URL = re.compile(r"https?://(?:(?!://|\.\w{3,4}[,;|])\S)+", re.IGNORECASE)
_ONE_FILE_URL = re.compile(rf"{_ONE_URL.pattern}\.\w{{3,4}}", re.IGNORECASE)
"""URLs may have commas, `https://a.example/w_300,h_200/cat.jpg`. In a CSV, only an extension proves it."""
_SAMPLE_ROWS = 64
_ANY_WIDTH = 1 << 20


@dataclass(frozen=True)
class Sniffed:
    """The form of a table; `first_row` is the number of lines above its first row of data."""

    dialect: Dialect
    header: list[str] | None
    first_row: int
    notes: tuple[str, ...]


@dataclass(frozen=True)
class _Row:
    """A row that is not blank, with the range of its lines."""

    start: int
    end: int
    cells: list[str]

    @property
    def is_data(self) -> bool:
        return any(map(is_location, self.cells))


def sniff(lines: Sequence[str], expected: Collection[str], is_table: bool) -> Sniffed:
    """The form of the table that starts with these lines.

    Args:
        lines: with their line ends.
        expected: names that its columns may have.
        is_table: whether the file is named like a table, and not like a plain list.
    """
    declared = _DECLARED.fullmatch(lines[0]) if lines else None
    top = 1 if declared else 0
    samples = {one: _sample(lines, top, one) for one in ([declared[1]] if declared else _SEPARATORS)}
    likeliest = _likeliest_separator(samples, lines, _ONE_FILE_URL if is_table else _ONE_URL)
    samples[NO_SEPARATOR] = _sample(lines, top, NO_SEPARATOR)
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
        first_row = top  # as after sorting or shuffling the lines
        notes.append(f"the header is line {header.start + 1}, between rows")
    elif header is not rows[0]:
        notes.append(f"the header is line {header.start + 1}, and the lines above it are skipped")
    names = parse_row(lines[header.start :], Dialect(separator, _ANY_WIDTH, spaced))[1]
    return Sniffed(dialect, names[:width], first_row, tuple(notes))


def _sample(lines: Sequence[str], start: int, separator: str) -> list[_Row]:
    rows: list[_Row] = []
    while start < len(lines) and len(rows) < _SAMPLE_ROWS:
        used, cells, problem = parse_row(islice(lines, start, None), Dialect(separator, _ANY_WIDTH))
        if problem or any(map(str.strip, cells)):
            rows.append(_Row(start, start + used, cells or lines[start].rstrip("\r\n").split(separator)))
        start += used
    return rows


def _named_header(samples: dict[str, list[_Row]], keys: set[str], likeliest: str) -> tuple[str, _Row | None]:
    """The separator and the row that show most of the expected names, if any does."""

    def names(row: _Row) -> int:
        return 0 if row.is_data else len(keys & set(map(column_key, row.cells)))

    found = ((separator, row) for separator, rows in samples.items() for row in rows if names(row) > 1)
    if best := max(found, key=lambda one: names(one[1]), default=None):
        return best
    # One name alone may be a title, or a caption of one word.
    rows = samples[likeliest]
    if len(rows) > 1 and len(rows[0].cells) == names(rows[0]) == 1 and not any(row.is_data for row in rows):
        return NO_SEPARATOR, samples[NO_SEPARATOR][0]  # one column of texts with commas
    above = takewhile(lambda row: not row.is_data, rows)
    return likeliest, next(
        (row for row in above if names(row) and len(row.cells) >= _usual_width(rows)), None
    )


def _likeliest_separator(
    samples: dict[str, list[_Row]], lines: Sequence[str], one_url: re.Pattern[str]
) -> str:
    """The one that splits most rows, sets file names and URLs apart, and gives rows of equal length."""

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
    """The most frequent number of cells; in a tie the lowest, as stray separators add cells."""
    widths = Counter(len(row.cells) for row in rows)
    return max(widths, key=lambda width: (widths[width], width > 1, -width))


def _unknown_header(rows: list[_Row]) -> _Row | None:
    """A header of unknown names: the last row above the data that could be one, or else the first."""
    first_data = next((number for number, row in enumerate(rows) if row.is_data), None)
    width = _usual_width(rows[first_data or 0 :])
    above = rows if first_data is None else rows[:first_data][::-1]
    return next((row for row in above if _could_be_header(row, width)), None)


def _could_be_header(row: _Row, width: int) -> bool:
    names = [cell.strip() for cell in row.cells if cell.strip()]
    # Pandas leaves the column of its index without a name.
    is_full = len(names) >= max(min(width, 2), width - 1)
    if width == 1 and "/" in row.cells[0]:  # a URL with a mistake
        return False
    return is_full and all(len(name.split()) <= 3 and not name.startswith("#") for name in names)


def _width(header: _Row | None, rows: list[_Row]) -> int:
    """The number of columns, without those at the end that have no name and are mostly empty."""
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
