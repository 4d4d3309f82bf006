"""Read the RealEdit dataset, which consists of CSV tables next to their images.

The columns are `input_image_name`, `instruction` and `output_image_name`. `orig_img` and `edit_images` are
accepted for the first and the last. A row is one edit request with one to five edited images, each of which
becomes a separate edit. The names in a cell are separated by `|`, or are a list in JSON or Python syntax. A
name is a path relative to the table's folder, or to the source's `image_folder`. Each table (`train`, `test`)
is a subset.

The published tables come without images, and have only the URLs of the edited images, in `edited_image_1_url`
to `_5_url`. Once downloaded, each image is found under the last part of its URL.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import islice

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.published.image_folders import SAMPLE_ENTRIES, find_folders
from nextscale.jobs.ingest.sources.published.known_tables import MissingColumnError, choose_tables
from nextscale.jobs.ingest.sources.readers.edit_files import (
    Entry,
    Files,
    by_path,
    cut,
    draft_entries,
    from_root,
    relative,
    require_inside,
    with_pictures,
)
from nextscale.jobs.ingest.sources.settings import RealEditSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.text_files.delimited import Table, open_table

WANTED = ".csv files"

INPUTS = ("input_image_name", "orig_img")
OUTPUTS = ("output_image_name", "edit_images")

_URLS = tuple(f"edited_image_{number}_url" for number in range(1, 6))

Row = Mapping[str, str | None]

_QUOTED = re.compile(r""""([^"]+)"|'([^']+)'""")


def list_shards(source: RealEditSource, files: Sequence[FileInfo]) -> Listing:
    """Split every RealEdit table of the source into shards.

    Raises:
        UserError: a CSV file lacks a column or is a link that leads out of the source, or the tables' images
            are not in the expected folder.
    """
    tables, listing = choose_tables(
        source.uri, files, lambda file: _open(require_inside(source.uri, file))[0]
    )
    known = by_path(source.uri, files)
    listing.extend(
        cut((((table,), _entries(source, table, 0)) for table in tables), known, source.shard_records)
    )
    if listing and all(len(shard.files) == 1 for shard in listing):
        _refuse_images_elsewhere(tables[0], source.uri, known)
    return listing


def read_drafts(source: RealEditSource, shard: Shard, _max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts of a shard. An unreadable row gives one record with the reason `not_csv`."""
    entries = _entries(source, shard.files[0], shard.start)
    yield from draft_entries(source.uri, shard, entries)


def _open(index: FileInfo) -> tuple[Table, tuple[str, str, str]]:
    """Open a table, and return it with the names of its input image, instruction and output columns."""
    table = open_table(index.uri, (*INPUTS, "instruction", *OUTPUTS))
    before, instruction, after = table.find(*INPUTS), table.find("instruction"), table.find(*OUTPUTS)
    after = after or (_URLS[0] if _URLS[0] in table.columns else None)
    if before is None or instruction is None or after is None:
        wanted = f"{' or '.join(INPUTS)}, instruction, {' or '.join(OUTPUTS)}"
        columns = ", ".join(map(ascii, table.columns))[:200]
        problem = f"its columns are {columns}" if columns else "the file is empty"
        raise MissingColumnError(problem, index.uri, f"It needs {wanted}")
    return table, (before, instruction, after)


def _refuse_images_elsewhere(index: FileInfo, uri: str, known: Files) -> None:
    """Raise a `UserError` with advice if a table's images are in another folder, or only listed by URL."""
    table, (before, _, after) = _open(index)
    rows = list(islice(table.rows(), SAMPLE_ENTRIES))
    names = [
        name for row in rows for column in (before, after) for name in _image_names_in(row.cells, column)
    ]
    if folders := find_folders({"": names}, known)[""]:
        fix = f"Set image_folder: {' or '.join(folders[:5])}"
        raise UserError("the images that it names are in another folder", index.uri, fix)
    if any(
        cell.lstrip(" ['\"").startswith(("http://", "https://"))
        for row in rows
        for cell in row.cells.values()
    ):
        edited = "edited ones under the last part of their URL" if after in _URLS else after
        fix = f"Download them to {uri}, under the names in {before} and {edited}"
        raise UserError(
            "none of its images were found, and images of edits are not fetched by URL", index.uri, fix
        )


def _entries(source: RealEditSource, index: FileInfo, start: int) -> Iterator[Entry]:
    """Yield the entries of a RealEdit table, from row `start` on."""
    path = relative(source.uri, index)
    folder = source.image_folder or str(path.parent)
    subset = re.sub(r"\.[a-z]+(\.(gz|zstd?|bz2|xz))?\Z", "", str(path), flags=re.IGNORECASE)
    table, columns = _open(index)
    for row in table.rows():
        if row.number >= start:
            entry = Entry(row.number, f"{index.uri}#{row.number:09d}", subset=subset, cells=row.cells)
            if row.problem:
                yield replace(entry, reason="not_csv", detail=f"line {row.line}: {row.problem}")
            else:
                yield from _row(entry, row.cells, columns, source.uri, folder)


def _row(entry: Entry, row: Row, columns: tuple[str, str, str], uri: str, folder: str) -> Iterator[Entry]:
    """Yield one entry for each edited image in a table row."""
    before, text, outputs = row.get(columns[0]), row.get(columns[1]), _image_names_in(row, columns[2])
    if not outputs:
        yield replace(entry, reason="no_output", detail=f"nothing in {columns[2]}")
    for which, output in enumerate(outputs):
        one = replace(entry, place=f"{entry.place}.{which}", instruction=text if is_text(text) else None)
        names = ((before or "").strip(), output)
        absolute = [from_root(uri, name) for name in names]
        yield (
            with_pictures(one, ".", absolute, text)
            if all(absolute)
            else with_pictures(one, folder, names, text)
        )


def _image_names_in(row: Row, column: str) -> list[str]:
    """Return the image names in a row's column. For a URL column, use the file names of all five URLs."""
    if column not in _URLS:
        return _names(row.get(column) or "")
    urls = filter(None, ((row.get(name) or "").strip() for name in _URLS))
    return [re.split("[?#]", url)[0].rstrip("/").rpartition("/")[2] for url in urls]


def _names(cell: str) -> list[str]:
    """Parse the image names in a cell, which is a list in brackets or is separated by `|`."""
    if cell.lstrip().startswith("["):
        return [double or single for double, single in _QUOTED.findall(cell)]
    return [name.strip() for name in cell.split("|") if name.strip()]
