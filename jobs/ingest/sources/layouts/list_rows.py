"""Read the rows of a file that may list images or videos: a table, JSON lines, or JSON such as COCO's."""

from __future__ import annotations

import io
import json
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra.files import storage
from nextscale.infra.files.git_lfs import POINTER
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.files.text import decode_file
from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES
from nextscale.jobs.ingest.sources.files import DAMAGE, UNREADABLE, why_damaged
from nextscale.jobs.ingest.sources.layouts.zips import DamagedZipError, name_in_archive, read_file
from nextscale.jobs.ingest.sources.names import split
from nextscale.jobs.ingest.sources.table_reader import is_any_table, iter_table
from nextscale.jobs.ingest.sources.tabular.arrow_files import is_arrow, open_arrow
from nextscale.jobs.ingest.sources.tabular.columnar import is_columnar
from nextscale.jobs.ingest.sources.tabular.list_columns import KNOWN_NAMES
from nextscale.jobs.ingest.sources.tabular.values import holds_pictures
from nextscale.jobs.ingest.sources.text_files.delimited import is_table
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json
from nextscale.jobs.ingest.sources.text_files.lines import Opener, open_content, read_head
from nextscale.jobs.ingest.sources.text_files.workbooks import is_workbook

MAX_WHOLE_BYTES = 512 << 20
"""The maximum size of a list that must be loaded whole: a JSON object, or a member of a zip file."""

_ROW_BYTES = 4 * MAX_CAPTION_BYTES

_NO_TEXT = (b"PK\3\4", b"\xd0\xcf\x11\xe0", b"PAR1")
_PLAIN_JSON = re.compile(r"\.json(\.\w+)?\Z", re.IGNORECASE)
_STREAMED = re.compile(rb"(\xef\xbb\xbf)?\s*\[\s*\{")
_LINES = re.compile(rb"(\xef\xbb\xbf)?\s*\{[^\r\n]*\}\s*[\r\n]\s*\{")
_NUMBER = re.compile(r"-?(0|[1-9]\d{0,14})(\.\d{1,20})?([eE][-+]\d\d?)?", re.ASCII)


@dataclass(frozen=True)
class Broken:
    """A placeholder for a list's row, or for the rest of its file, that cannot be read."""

    reason: str
    detail: str


Row = dict[str, Any]

LFS_POINTER = Broken("git_lfs_pointer", "only a Git LFS pointer")


def may_be_list(file: FileInfo) -> bool:
    """Return whether a file's extension is that of a list: a table in any format, or `.txt`."""
    return is_any_table(file) or has_text_cells(file)


def has_text_cells(file: FileInfo) -> bool:
    """Return whether a list is a delimited table or `.txt` file, in which even numbers are stored as text."""
    return is_table(file.uri) or split(file.uri)[1] == "txt"


def parse_number(cell: str) -> Any:
    """Convert a text cell to a number if it spells one, and return it unchanged otherwise."""
    return json.loads(cell) if _NUMBER.fullmatch(cell) else cell


def iter_list(file: FileInfo) -> Iterator[Row | Broken]:
    """Yield the rows of a list as dictionaries, or `Broken` for unreadable rows.

    Columns without names are called `1`, `2` and so on. A Parquet table that holds images itself yields no
    rows.
    """
    opener: Opener = storage.open_input
    if name_in_archive(file):
        if file.bytes > MAX_WHOLE_BYTES:
            yield Broken("too_many_bytes", f"over {MAX_WHOLE_BYTES} bytes; unpack the zip file")
            return
        try:
            data = read_file(file)
        except DamagedZipError as error:
            yield Broken("damaged", str(error))
            return
        opener = lambda _uri: io.BytesIO(data)  # noqa: E731
    try:
        yield from _read_list(file, opener)
    except DAMAGE as error:
        yield Broken("damaged", why_damaged(error, "from here on"))


def _read_list(file: FileInfo, opener: Opener) -> Iterator[Row | Broken]:
    head = b"" if is_workbook(file.uri) else read_head(file.uri, opener)
    if head.startswith(POINTER):
        yield LFS_POINTER
    elif (
        is_json(file.uri)
        and _PLAIN_JSON.search(file.uri)
        and not (_STREAMED.match(head) or _LINES.match(head))
    ):
        yield from _whole_json(file.uri, opener)
    elif has_text_cells(file) and head.startswith(_NO_TEXT):
        yield Broken("not_csv", "a workbook or another binary file, not a text table")
    elif not (is_columnar(file.uri) and _holds_images(file.uri, opener)):
        for row in iter_table(file.uri, expected=KNOWN_NAMES, max_row_bytes=_ROW_BYTES, opener=opener):
            if row.value is not None:
                yield _as_row(row.value)
            else:
                yield Broken(row.reason, row.detail or "") if row.reason else dict(row.cells)


def _holds_images(uri: str, opener: Opener) -> bool:
    """Return whether a Parquet or Arrow file has a column of images. A damaged file has none."""
    try:
        with opener(uri) as stream:
            if is_arrow(uri):
                return any(holds_pictures(field.type) for field in open_arrow(stream)[0])
            table = pq.ParquetFile(stream)
            return any(holds_pictures(field.type) and _is_large(table, field) for field in table.schema_arrow)
    except UNREADABLE as error:
        why_damaged(error, "")
        return False


def _is_large(table: pq.ParquetFile, field: pa.Field) -> bool:
    """Return whether a binary Parquet column's values average over about 100 bytes in the first row group.

    Such a column may hold images, whereas shorter values are likely to be hashes.
    """
    if not table.num_row_groups:
        return False
    group = table.metadata.row_group(0)
    chunks = (group.column(number) for number in range(group.num_columns))
    own = (chunk for chunk in chunks if chunk.path_in_schema in (field.name, f"{field.name}.bytes"))
    return bool(sum(chunk.total_uncompressed_size for chunk in own) > 100 * group.num_rows + 200)


def _as_row(value: Any) -> Row | Broken:
    if isinstance(value, list):
        return {str(number): cell for number, cell in enumerate(value, 1)}
    return value if isinstance(value, dict) else Broken("not_json", "the row is not a JSON object")


def _whole_json(uri: str, opener: Opener) -> Iterator[Row | Broken]:
    try:
        with open_content(uri, 0, opener) as stream:
            data = stream.read(MAX_WHOLE_BYTES + 1)
        if len(data) > MAX_WHOLE_BYTES:
            yield Broken("too_many_bytes", f"over {MAX_WHOLE_BYTES} bytes; convert it to JSON Lines")
            return
        text = decode_file(data)
        del data
        value = json.loads(text)
        del text
    except (ValueError, RecursionError) as error:
        yield Broken("not_json", why_damaged(error, "as JSON"))
        return
    if isinstance(value, dict):
        yield from _rows_of_object(value)
    elif isinstance(value, list):
        yield from map(_as_row, value)


def _rows_of_object(whole: Row) -> Iterator[Row | Broken]:
    """Yield the rows of a list that is a single JSON object.

    The object may be in COCO's format, wrap an array of rows, be one row itself, or have paths as its keys.
    """
    arrays = {key: rows for key, rows in whole.items() if rows and isinstance(rows, list)}
    tables = {key: rows for key, rows in arrays.items() if isinstance(rows[0], dict)}
    if {"images", "annotations"} <= tables.keys():
        yield from _coco(tables["images"], tables["annotations"])
    elif tables:
        longest: list[Any] = max(tables.values(), key=len)
        yield from map(_as_row, longest)
    elif KNOWN_NAMES.intersection(whole):
        yield whole  # This is a JSON lines file with a single line.
    else:
        for path, said in whole.items():
            yield (said if isinstance(said, dict) else {"caption": said}) | {"file_name": path}


def _coco(images: list[Any], annotations: list[Any]) -> Iterator[Row | Broken]:
    """Yield a row for each COCO image with all its captions, then `Broken` for captions without an image."""
    captions = defaultdict[str, list[Any]](list)
    for note in annotations:
        if isinstance(note, dict) and "caption" in note:
            captions[str(note.get("image_id"))].append(note["caption"])
    has_captions = bool(captions)
    for row in map(_as_row, images):
        if has_captions and isinstance(row, dict):
            row["caption"] = captions.pop(str(row.get("id")), None)
        yield row
    for number in captions:
        yield Broken("no_image", f"captions for the id {number!a:.50}, which is not among the images")
