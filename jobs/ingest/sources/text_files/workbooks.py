"""Convert an Excel workbook to CSV, so that it is read like any other delimited table.

A cell gives what its user sees: a merged cell belongs to each of its rows, a formula's error is no value, and
percentages, dates and leading zeros are written out. Other numbers keep all their digits.
"""

from __future__ import annotations

import csv
import io
import re
import warnings
import zipfile
from collections.abc import Iterator
from datetime import datetime, time
from functools import lru_cache
from typing import IO, Any

from nextscale.infra.errors import UserError, one_line

MAX_WORKBOOK_BYTES = 512 << 20
"""The maximum size of a workbook, both unpacked and as CSV. A workbook is held in memory."""

CONVERSION = 2
"""The version of the conversion. Raise it if any workbook gives other rows, which a listing counts."""

_MAX_EMPTY_ROWS = 1000
"""The most consecutive empty rows that are passed on. A stray cell can lie a million rows below a table."""
_MERGED = re.compile(rb"""<(?:\w+:)?mergeCell\s+ref=["']([A-Z]{1,3})(\d{1,7}):[A-Z]{1,3}(\d{1,7})""")
_PERCENT = re.compile(r"[#,0]+(?:\.(0*)#*)?\s?%")

_Merges = dict[int, list[tuple[int, int]]]
"""The column index and the last row of each merged range, by its first row."""


class WorkbookError(UserError):
    """The error for a workbook that does not give exactly one table."""


def is_workbook(uri: str) -> bool:
    """Return whether a file name has the extension of an Excel workbook."""
    return uri.lower().endswith((".xlsx", ".xlsm"))


def open_workbook(stream: IO[bytes], uri: str) -> IO[bytes]:
    """Return the only visible sheet of a workbook that is not empty, as CSV in UTF-8.

    Raises:
        WorkbookError: the workbook is damaged or too large, or several sheets have content.
    """
    return io.BytesIO(_convert(stream.read(MAX_WORKBOOK_BYTES + 1), uri))


@lru_cache(maxsize=1)
def _convert(data: bytes, uri: str) -> bytes:
    """Convert a workbook's bytes to CSV. The result is cached, because each shard opens its table again."""
    from openpyxl.reader.excel import ExcelReader  # Few sources need it, and the import is slow.

    try:
        _require_size(len(data), uri)
        _require_size(sum(one.file_size for one in zipfile.ZipFile(io.BytesIO(data)).infolist()), uri)
        with warnings.catch_warnings(action="ignore"):  # These are about styles and other unused parts.
            reader = ExcelReader(io.BytesIO(data), read_only=True, data_only=True, keep_links=False)
            reader.read()
            visible = (sheet for sheet in reader.wb.worksheets if sheet.sheet_state == "visible")
            sheets = [sheet for sheet in visible if any(map(_has_content, _iter_rows(sheet, {})))]
            if len(sheets) > 1:
                names = ", ".join(repr(sheet.title) for sheet in sheets[:5])
                fix = "Hide all sheets but one, or save each sheet as a file"
                raise WorkbookError(f"{len(sheets)} sheets have content: {names}", uri, fix)
            text = io.StringIO()
            writer = csv.writer(text)
            for row in _iter_rows(sheets[0], _find_merges(reader, sheets[0].title)) if sheets else ():
                writer.writerow(row)
                _require_size(text.tell(), uri)
    except WorkbookError, MemoryError:
        raise
    except Exception as error:  # The bytes are in memory, so only their content can cause an error.
        problem = f"not readable as an Excel workbook ({one_line(error)})"
        raise WorkbookError(problem, uri, "Save it again as .xlsx without a password, or as CSV") from error
    return text.getvalue().encode()


def _find_merges(reader: Any, title: str) -> _Merges:
    """Return a sheet's merged ranges, which openpyxl gives only if it loads all cells at once."""
    from openpyxl.utils import column_index_from_string

    path = next(link.target for sheet, link in reader.parser.find_sheets() if sheet.name == title)
    merges: _Merges = {}
    for column, first, last in _MERGED.findall(reader.archive.read(path)):
        merges.setdefault(int(first), []).append((column_index_from_string(column.decode()) - 1, int(last)))
    return merges


def _iter_rows(sheet: Any, merges: _Merges) -> Iterator[list[str]]:
    sheet.reset_dimensions()  # Some programs declare a range that leaves out rows.
    above: dict[int, tuple[int, str]] = {}
    empty = 0
    for number, cells in enumerate(sheet.iter_rows(), 1):
        if (empty := 0 if cells else empty + 1) > _MAX_EMPTY_ROWS:
            continue
        row = list(map(_format_cell, cells))
        above = {column: own for column, own in above.items() if own[0] >= number}
        # A row without content of its own is the lower part of a record whose cells are all merged.
        for column, (_, text) in above.items() if _has_content(row) else ():
            row += [""] * (column + 1 - len(row))
            row[column] = text
        above |= {column: (last, row[column]) for column, last in merges.get(number, ()) if column < len(row)}
        yield row


def _has_content(row: list[str]) -> bool:
    return any(map(str.strip, row))


def _format_cell(cell: Any) -> str:
    value = cell.value
    if value is None or cell.data_type == "e":
        return ""
    if isinstance(value, datetime) and value.time() == time() and "h" not in cell.number_format.lower():
        return value.date().isoformat()
    if type(value) in (int, float) and (percent := _PERCENT.match(cell.number_format)):
        return f"{value:.{len(percent[1] or '')}%}"
    if type(value) is int and not cell.number_format.strip("0"):
        return str(value).zfill(len(cell.number_format))
    return str(value).replace("_x000D_", "\r")  # Excel escapes a carriage return, and openpyxl keeps that.


def _require_size(size: int, uri: str) -> None:
    if size > MAX_WORKBOOK_BYTES:
        raise WorkbookError(f"a workbook of over {MAX_WORKBOOK_BYTES:,} bytes", uri, "Save it as CSV")
