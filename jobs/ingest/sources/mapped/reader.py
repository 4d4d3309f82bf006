"""List and read a source of `kind: table`.

A shard is a range of one table's rows. Its files are the table, then the images or videos that these rows
name by path. If the source downloads images, the download stage appends the tars that it has written.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.git_lfs import refuse_pointers
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.layouts.paths import Finder, Tree
from nextscale.jobs.ingest.sources.layouts.zip_folders import with_members
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.cells import has_column, list_columns, top_column
from nextscale.jobs.ingest.sources.mapped.drafts import draft_records, named_paths
from nextscale.jobs.ingest.sources.mapped.media import NamedFiles, find_files, resolve_row
from nextscale.jobs.ingest.sources.names import PICTURES, VIDEOS
from nextscale.jobs.ingest.sources.settings import (
    AnyTableSource,
    DialogueTableSource,
    ImageTableSource,
    VideoTableSource,
)
from nextscale.jobs.ingest.sources.shards import Shard, in_parts
from nextscale.jobs.ingest.sources.survey.file_types import FileType, file_type
from nextscale.jobs.ingest.sources.table_copies import find_copies
from nextscale.jobs.ingest.sources.table_reader import (
    FIRST_ROWS,
    TableRow,
    describe_unreadable,
    first_rows,
    is_any_table,
    iter_shard,
    iter_table,
    split_table,
)
from nextscale.jobs.ingest.sources.tabular.columnar import (
    has_only_bytes,
    is_columnar,
    read_schema,
)
from nextscale.jobs.ingest.sources.tabular.columns import format_columns
from nextscale.jobs.ingest.sources.text_files.lines import read_head
from nextscale.jobs.ingest.sources.text_files.workbooks import is_workbook

WANTED = "Parquet, Arrow, JSON, CSV or .xlsx files with rows"

_SAMPLE_PATHS = 200
"""The number of paths from which the base folder of a table's paths is inferred."""


def list_shards(source: AnyTableSource, files: Sequence[FileInfo]) -> Listing:
    """Split every table that has the required columns into shards of `shard_records` rows.

    Raises:
        UserError: no table has a column that the source names, or a table is a Git LFS pointer.
    """
    listing = Listing(ignored=find_copies(files))
    candidates = [file for file in files if is_any_table(file) and file.uri not in listing.ignored]
    candidates = [file for file in candidates if file_type(file.uri) is not FileType.DOCUMENT]
    refuse_pointers(candidates)
    tree = _index_media(source, files, listing)
    required = source.columns.names(only_required=True)
    seen = _SeenColumns(source.columns.names())
    for file in candidates:
        first = first_rows(file, source.columns.names())
        seen.add(first)
        lacking = [name for name in required if not any(has_column(row.cells, name) for row in first)]
        if lacking and not (first and first[0].reason in ("not_parquet", "damaged")):
            where = f" in its first {FIRST_ROWS} rows" if len(first) == FIRST_ROWS else ""
            problem = f"a table without the column {lacking[0]!r}{where}"
            listing.ignored[file.uri] = describe_unreadable(file) or problem
            continue
        for start, rows, media in _split_table(source, file, tree, seen):
            # A row may hold several images, and a video several clips.
            records = 0 if isinstance(source, ImageTableSource | VideoTableSource) else rows
            listing.append(Shard(f"{len(listing):06d}", (file, *media), records, start))
    seen.require_all(source)
    for book in (file for file in candidates if not listing and is_workbook(file.uri)):
        read_head(book.uri)  # This raises if the reason for the empty listing is a workbook.
    return listing


def read_drafts(source: AnyTableSource, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts of a shard's rows. A row of several images or spans has several."""
    layout = (source.side_by_side, source.margin) if isinstance(source, ImageTableSource) else ()
    files, folder = NamedFiles(source.uri, shard.files), _folder(source)
    for row in iter_shard(shard.files[0], shard.start, source.shard_records, source.columns.names()):
        for draft in draft_records(row, source.columns, folder, *layout):
            yield resolve_row(draft, row, files, max_bytes)


class _SeenColumns:
    """A record of the columns that a source's tables have, to report a mapped column that none has."""

    def __init__(self, names: Sequence[str]) -> None:
        self._missing = list(names)
        self._is_sample = False
        self._found: dict[str, None] = {}

    def add(self, rows: Sequence[TableRow]) -> None:
        """Note the columns of some rows."""
        self._is_sample |= len(rows) == FIRST_ROWS
        for row in rows if self._missing else ():
            self._missing = [name for name in self._missing if not has_column(row.cells, name)]
            self._found |= dict.fromkeys(list_columns(row.cells))

    def require_all(self, source: AnyTableSource) -> None:
        """Raise a `UserError` if any row was readable, but none had one of the mapped columns."""
        if self._missing and self._found:
            role = source.columns.role_of(self._missing[0])
            fix = f"Correct columns.{role}; columns found: {format_columns(self._found)}"
            if self._is_sample:
                fix += f". A required column must occur in a table's first {FIRST_ROWS} rows"
            raise UserError(f"no column {self._missing[0]!r}", source.uri, fix)


def _index_media(source: AnyTableSource, files: Sequence[FileInfo], listing: Listing) -> Tree:
    """Index the files that rows can name by path: images or videos, even in zips or without extension."""
    is_video = isinstance(source, VideoTableSource)
    found, _ = with_members(files, VIDEOS if is_video else PICTURES, listing)
    types = (FileType.VIDEO if is_video else FileType.IMAGE, FileType.OTHER)
    return Tree(_folder(source), (file for file in found if file_type(file.uri) in types))


def _split_table(
    source: AnyTableSource, file: FileInfo, tree: Tree, seen: _SeenColumns
) -> Iterator[tuple[int, int, list[FileInfo]]]:
    """Yield the start, the number of rows and the named files of each shard of a table."""
    size = source.shard_records
    if is_columnar(file.uri) and not (tree.files and _may_have_paths(source, file)):
        yield from ((start, count, []) for start, count in split_table(file, size))
        return
    finder: Finder | None = None
    rows = iter_table(file.uri, expected=source.columns.names(), with_bytes=False)
    # A `damaged` row has the start of the row before it, so it stays in that row's shard.
    for part in in_parts(_iter_paths(source, rows, seen, bool(tree.files)), size, lambda one: one[0]):
        paths = [path for _, own in part for path in own]
        if paths and finder is None:
            finder = Finder(tree, file, paths[:: 1 + len(paths) // _SAMPLE_PATHS], stays_below=False)
        yield part[0][0], len(part), find_files(finder, paths) if finder else []


def _iter_paths(
    source: AnyTableSource, rows: Iterator[TableRow], seen: _SeenColumns, has_media: bool
) -> Iterator[tuple[int, list[str]]]:
    """Yield the start of each row and the paths that the row names, and note its columns in `seen`."""
    start = 0
    for row in rows:
        seen.add([row])
        start = start if row.reason == "damaged" else row.start
        yield start, named_paths(row, source.columns) if has_media else []


def _may_have_paths(source: AnyTableSource, file: FileInfo) -> bool:
    """Return whether a Parquet file may name files by path, judging by its footer alone."""
    schema = read_schema(file)
    if schema is None:
        return False
    columns = [top_column(schema.names, name) for name in source.columns.media_names()]
    if not any(columns):
        return isinstance(source, DialogueTableSource)  # Its messages may name their images.
    return not all(has_only_bytes(file, column) for column in columns if column)


def _folder(source: AnyTableSource) -> str:
    return storage.absolute(source.uri).rstrip("/")
