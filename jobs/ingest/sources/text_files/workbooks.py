"""Convert an Excel workbook to CSV, so that it is read like any other delimited table."""

from __future__ import annotations

import csv
import io
import warnings
import zipfile
from collections.abc import Iterator
from functools import lru_cache
from typing import IO, Any

from nextscale.infra.errors import UserError, one_line

MAX_WORKBOOK_BYTES = 512 << 20
"""The maximum size of a workbook, both unpacked and as CSV. A workbook is held in memory."""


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
    import openpyxl  # Few sources need it, and the import would slow down every listing.

    try:
        _require_size(len(data), uri)
        _require_size(sum(one.file_size for one in zipfile.ZipFile(io.BytesIO(data)).infolist()), uri)
        with warnings.catch_warnings(action="ignore"):  # These are about styles and other unused parts.
            book = openpyxl.load_workbook(io.BytesIO(data), read_only=True, data_only=True, keep_links=False)
            visible = (sheet for sheet in book.worksheets if sheet.sheet_state == "visible")
            sheets = [sheet for sheet in visible if any(map(any, _iter_rows(sheet)))]
            if len(sheets) > 1:
                names = ", ".join(repr(sheet.title) for sheet in sheets[:5])
                fix = "Hide all sheets but one, or save each sheet as a file"
                raise WorkbookError(f"{len(sheets)} sheets have content: {names}", uri, fix)
            text = io.StringIO()
            writer = csv.writer(text)
            for row in _iter_rows(sheets[0]) if sheets else ():
                writer.writerow(row)
                _require_size(text.tell(), uri)
    except WorkbookError, MemoryError:
        raise
    except Exception as error:  # The bytes are in memory, so only their content can cause an error.
        problem = f"not readable as an Excel workbook ({one_line(error)})"
        raise WorkbookError(problem, uri, "Save it again as .xlsx without a password, or as CSV") from error
    return text.getvalue().encode()


def _iter_rows(sheet: Any) -> Iterator[list[str]]:
    sheet.reset_dimensions()  # Some programs declare a range that leaves out rows.
    for row in sheet.iter_rows(values_only=True):
        # Excel escapes a carriage return, and openpyxl does not undo that.
        yield ["" if cell is None else str(cell).replace("_x000D_", "\r") for cell in row]


def _require_size(size: int, uri: str) -> None:
    if size > MAX_WORKBOOK_BYTES:
        raise WorkbookError(f"a workbook of over {MAX_WORKBOOK_BYTES:,} bytes", uri, "Save it as CSV")
