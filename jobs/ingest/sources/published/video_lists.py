"""Read the datasets that list videos by their YouTube id: Koala-36M and OmniCorpus-YT.

The videos may lie anywhere below the source, as `<id>.mp4` or `<title> [<id>].mp4`, or with another
extension. The record of a missing video gets the reason `no_file`, or a download URL if the source has an
`address`.

Koala-36M consists of CSV files with one clip per row. Each file has several GB, so a shard starts at a byte
offset. `videoID` is the id of the video followed by the number of the clip, and a file of that name holds
only the clip. `timestamp` is a list in Python's syntax, `['0:00:12.5', '0:00:19.0']` or `[12.5, 19.0]`.

OmniCorpus-YT consists of Parquet files with one video and its `id` per row. The times and transcripts of its
key frames are not used.
"""

from __future__ import annotations

import ast
import math
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from itertools import islice
from typing import Any
from unicodedata import normalize
from urllib.parse import quote

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import VideoRecord, canonical, caption_text
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.cells import as_caption
from nextscale.jobs.ingest.sources.names import DATA, PICTURES, VIDEOS, split
from nextscale.jobs.ingest.sources.published.known_tables import MissingColumnError, choose_tables
from nextscale.jobs.ingest.sources.settings import KoalaSource, VideoListSource
from nextscale.jobs.ingest.sources.shards import Shard, in_parts
from nextscale.jobs.ingest.sources.table_copies import columnar_files
from nextscale.jobs.ingest.sources.table_reader import TableRow, iter_table
from nextscale.jobs.ingest.sources.tabular.columnar import Column
from nextscale.jobs.ingest.sources.tabular.columns import format_columns
from nextscale.jobs.ingest.sources.tabular.spans import parse_seconds
from nextscale.jobs.ingest.sources.tabular.values import holds_text
from nextscale.jobs.ingest.sources.text_files.delimited import Table, open_table
from nextscale.jobs.ingest.sources.text_files.lines import is_seekable

WANTED = "lists of videos"

_COLUMNS = ("videoID", "url", "timestamp", "caption")
_SCORES = ("clarity_score", "aesthetic_score", "motion_score", "video_training_suitability_score")
_MAX_PACKED_BYTES = 64 << 20
"""The maximum size of a compressed or UTF-16 list, which every shard must read from the beginning."""
_MAX_TIMES = 100
"""The maximum number of characters of a `timestamp` cell that are parsed."""

_ID = re.compile(r"(?:[?&]v=|youtu\.be/)([\w-]+)", re.ASCII)
_TITLED = re.compile(r".* \[([\w-]+)\]", re.DOTALL)
"""The pattern of yt-dlp's default file name for a video: its title, followed by its id in brackets."""
_CLIP_NUMBER = re.compile(r"_\d+$", re.ASCII)


def list_shards(source: VideoListSource, files: Sequence[FileInfo]) -> Listing:
    """Split the video lists into shards of `shard_records` rows.

    A shard's files are its list, followed by the videos of its rows that exist in the source.

    Raises:
        UserError: a list lacks a column.
    """
    videos = _by_name(files)
    if isinstance(source, KoalaSource):
        lists, listing = choose_tables(source.uri, files, _open_koala)
    else:
        lists, listing = columnar_files(files), Listing()
    for file in lists:
        for start, names in _split_into_shards(type(source), file, source.shard_records, frozenset(videos)):
            members = (file, *(videos[name] for name in names))
            listing.append(Shard(f"{len(listing):06d}", members, start=start))
    return listing


def read_drafts(source: VideoListSource, shard: Shard, _max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts of a shard's videos. No video is downloaded."""
    file, *others = shard.files
    videos = _by_name(others)
    for row in islice(_rows(type(source), file, shard.start), source.shard_records):
        record = _koala(row) if isinstance(source, KoalaSource) else VideoRecord(row.place)
        if reason := record.reason or row.reason:
            yield Draft(record).reject(reason, record.detail or row.detail)
        else:
            yield _attach_video(record, _names(row.cells), videos, source.address)


def _attach_video(
    record: VideoRecord, names: tuple[str, ...], videos: Mapping[str, FileInfo], address: str
) -> Draft:
    """Build the draft of a record with its video's file, or a download URL, or the reason why it has neither.

    `names` are the candidate file names: first that of the clip, if it has one, then that of the whole video.
    """
    name = next((name for name in names if name in videos), None)
    if name is None and address:
        return Draft(replace(record, url=address.replace("{id}", quote(names[-1], safe=""))))
    if name is None:
        return Draft(record).reject("no_file", f"there is no video {names[-1]}")
    return Draft(record if name == names[-1] else replace(record, start=0.0, end=None), (videos[name],))


def _by_name(files: Sequence[FileInfo]) -> dict[str, FileInfo]:
    """Return the video files keyed by id, which is the file name without any title and extension."""
    named = [(*split(file.uri), file) for file in files]
    # Files with a video extension are sorted last, so that they win over other files of the same name.
    named.sort(key=lambda one: one[1] in VIDEOS)
    names = ((path.rpartition("/")[2], file) for path, ending, file in named if ending not in DATA | PICTURES)
    return {titled[1] if (titled := _TITLED.fullmatch(name)) else name: file for name, file in names}


@lru_cache(maxsize=1 << 8)
def _split_into_shards(
    kind: type[VideoListSource], file: FileInfo, size: int, known: frozenset[str]
) -> tuple[tuple[int, tuple[str, ...]], ...]:
    """Split a table of videos into shards of `size` rows, and return each shard's start and video names.

    Only names in `known`, the videos that exist in the source, are returned. The result is cached, because
    discovery repeats and tables can be large.
    """
    parts = []
    for part in in_parts(_rows(kind, file, 0), size, lambda row: row.start):
        named = dict.fromkeys(name for row in part if known and row.cells for name in _names(row.cells))
        parts.append((part[0].start, tuple(name for name in named if name in known)))
    return tuple(parts)


def _rows(kind: type[VideoListSource], file: FileInfo, start: int) -> Iterator[TableRow]:
    """Yield the rows of a Koala-36M or OmniCorpus-YT list, from position `start` on."""
    if issubclass(kind, KoalaSource):
        yield from _csv_rows(file, start)
        return
    columns = [Column("id", "text", holds_text)]
    for row in iter_table(file.uri, start, required=columns, others=False):
        if row.reason:
            yield row
        elif found := as_caption(row.cells["id"])[0]:
            yield replace(row, cells={"id": found})
        else:
            yield replace(row, cells={}, reason="no_file", detail="the row has no id")


def _open_koala(file: FileInfo) -> Table:
    """Open a CSV file of Koala-36M, and check its columns.

    Raises:
        UserError: a column is missing, or the file is large and not seekable.
    """
    table = open_table(file.uri, (*_COLUMNS, *_SCORES))
    if missing := [name for name in _COLUMNS if table.find(name) is None]:
        problem = f"no column {missing[0]!r}" if table.columns else "the file is empty"
        raise MissingColumnError(
            problem, file.uri, f"Correct the source; columns: {format_columns(table.columns)}"
        )
    if file.bytes > _MAX_PACKED_BYTES and not is_seekable(file.uri):
        problem = f"over {_MAX_PACKED_BYTES:,} bytes, and compressed or in UTF-16"
        raise UserError(problem, file.uri, "Unpack it, as UTF-8, so that it can be read in parts")
    return table


def _csv_rows(file: FileInfo, start: int) -> Iterator[TableRow]:
    """Yield the rows of a Koala-36M table from byte `start` on, with the standard column names."""
    table = _open_koala(file)
    usual = {table.find(name): name for name in (*_COLUMNS, *_SCORES)}
    width = len(set(table.columns))
    for row in table.rows(start):
        place = f"{file.uri}#{row.offset:012d}"
        if len(row.cells) < width:
            yield TableRow(
                row.offset, place, {}, "not_csv", row.problem or f"{len(row.cells)} cells instead of {width}"
            )
        else:
            cells = {usual.get(name, name): cell for name, cell in row.cells.items()}
            yield TableRow(row.offset, place, cells | {name: cells[name].strip() for name in _COLUMNS[:3]})


def _names(cells: Mapping[str, str]) -> tuple[str, ...]:
    """Return the candidate file names for a row: that of its clip, if any, then that of its whole video."""
    if "videoID" not in cells:
        return (cells["id"],)
    link = _ID.search(cells["url"])
    return cells["videoID"], link[1] if link else _CLIP_NUMBER.sub("", cells["videoID"])


def _koala(row: TableRow) -> VideoRecord:
    """Build the record for a Koala-36M row, with the clip's caption and times but without its video."""
    if not row.cells:
        return VideoRecord(row.place)
    caption, problem = caption_text(row.cells["caption"].encode("utf-8", "surrogateescape"))
    others = {name: _value(name, cell) for name, cell in row.cells.items() if name != "caption" and cell}
    record = VideoRecord(row.place, caption=caption, caption_problem=problem, metadata=canonical(others))
    times = _times(row.cells["timestamp"])
    if times is None:
        detail = f"not of the form [12.5, 19.0]: {row.cells['timestamp']!a:.100}"
        return replace(record, reason="bad_times", detail=detail)
    return replace(record, start=times[0], end=times[1])


def _value(name: str, cell: str) -> Any:
    """Convert a CSV cell to a JSON value. Scores become numbers, and may have a decimal comma."""
    try:
        number = float(normalize("NFKC", cell).replace(",", ".")) if name.endswith("_score") else math.nan
    except ValueError:
        number = math.nan
    return number if math.isfinite(number) else cell.encode("utf-8", "replace").decode()


def _times(cell: str) -> tuple[float, float] | None:
    """Parse a `timestamp` cell into a clip's start and end in seconds. Return None if it is invalid."""
    try:
        start, end = map(parse_seconds, ast.literal_eval(cell[:_MAX_TIMES]))
    except ValueError, TypeError, SyntaxError, MemoryError, RecursionError:
        return None
    return (start, end) if 0 <= start < end < math.inf else None
