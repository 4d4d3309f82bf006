"""Select the CSV or TSV files of a dataset that has a fixed schema, such as RealEdit or Koala-36M."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.table_copies import find_copies
from nextscale.jobs.ingest.sources.text_files.delimited import Table, is_table
from nextscale.jobs.ingest.sources.text_files.workbooks import WorkbookError

_WORKBOOK = re.compile(r".*\.(xls|ods|numbers)", re.IGNORECASE | re.DOTALL)


class MissingColumnError(UserError):
    """The error for a table that lacks a column which its source requires."""


def choose_tables(
    uri: str, files: Sequence[FileInfo], open_checked: Callable[[FileInfo], Table]
) -> tuple[list[FileInfo], Listing]:
    """Select the delimited tables of a source that have the required columns and at least one row.

    Args:
        uri: the source's folder.
        files: all files below the folder.
        open_checked: a function that opens a table, and raises `MissingColumnError` if it lacks a column.

    Returns:
        The selected files, and a listing without shards that holds the notes and the ignored files.

    Raises:
        UserError: a `.csv` file lacks a column, or no table has both the columns and a row.
    """
    listing = Listing(ignored=find_copies(files))
    listing.ignored |= {
        file.uri: "a workbook; save it as CSV or .xlsx" for file in files if _WORKBOOK.fullmatch(file.uri)
    }
    chosen: list[FileInfo] = []
    refusals: list[UserError] = []
    for file in files:
        if not is_table(file.uri) or file.uri in listing.ignored:
            continue
        try:
            table = open_checked(file)
        except (MissingColumnError, WorkbookError) as error:
            if file.uri.lower().endswith(".csv"):
                raise
            is_unread = isinstance(error, WorkbookError)
            listing.ignored[file.uri] = error.what if is_unread else "a table with other columns"
            refusals.append(error)
            continue
        if next(table.rows(), None) is None:
            listing.ignored[file.uri] = "a table without rows"
            refusals.append(UserError("a header, but no rows", file.uri, "Export or download it again"))
            continue
        chosen.append(file)
        name = file.uri.removeprefix(f"{storage.absolute(uri).rstrip('/')}/")
        listing.notes += [f"{name}: {note}" for note in table.notes]
    if refusals and not chosen:
        raise refusals[0]
    return chosen, listing
