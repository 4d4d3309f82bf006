"""Keep each value of an HTML table in its column when the table is written as lines of text."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from nextscale.jobs.ingest.sources.pages.html_tree import CELLS
from nextscale.jobs.ingest.sources.pages.image_tags import Element

_MAX_COLUMNS = 64
"""The number of columns up to which empty cells are marked. A span may claim any number."""


def align_tables(root: Element) -> dict[Element, int]:
    """Join the cells of each row into one line, and return the number of blank columns before each cell.

    A column is blank in a row if its cell has no text, or if another cell spans it. Columns without any text
    do not count. Tables that contain tables only arrange a page, and are left alone.
    """
    blanks = {}
    for table in root.iter("table"):
        if table.find(".//table") is not None:
            continue
        rows = list(_iter_filled_cells(list(table.iter("tr"))))
        ranks = {column: rank for rank, column in enumerate(sorted({one for row in rows for one in row}))}
        for row in rows:
            previous = -1
            for column, cell in row.items():
                blanks[cell], previous = ranks[column] - previous - 1, ranks[column]
                if len(ranks) > 1 and len(cell) == 1 and cell[0].tag in ("p", "div"):
                    cell[0].tag = "span"
    return blanks


def _iter_filled_cells(rows: Sequence[Element]) -> Iterator[dict[int, Element]]:
    """Yield the cells of each row that have text, keyed by their first column."""
    free_from: dict[int, int] = {}  # The first row in which each column is no longer spanned from above.
    for number, row in enumerate(rows):
        column, filled = 0, {}
        for cell in (one for one in row if one.tag in CELLS):
            while free_from.get(column, 0) > number:
                column += 1
            if column < _MAX_COLUMNS and cell.text_content().strip():
                filled[column] = cell
            end = min(column + _read_span(cell, "colspan"), _MAX_COLUMNS)
            free_from |= dict.fromkeys(range(column, end), number + _read_span(cell, "rowspan"))
            column = end
        yield filled


def _read_span(cell: Element, name: str) -> int:
    value = cell.get(name, "").strip()[:6]
    return max(1, int(value)) if value.isdecimal() else 1
