"""Videos listed by their YouTube id: Koala-36M and OmniCorpus-YT.

The videos lie anywhere below the source, as `<id>.mp4` or `<title> [<id>].mp4`, or with another extension.
One that does not is a `no_file`, or has the URL to fetch it from if the source has an `address`.

Koala-36M: CSV files with a clip per row, several GB each, so a shard starts at a byte. `videoID` is the id of
the video and the number of the clip; a file of that name is the clip alone. `timestamp` is a list in Python's
syntax, `['0:00:12.5', '0:00:19.0']` or `[12.5, 19.0]`.

OmniCorpus-YT: Parquet with a video per row and its `id`. The times and transcripts of its key frames are not
used.
"""

from __future__ import annotations

import ast
import math
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import islice
from typing import Any
from unicodedata import normalize
from urllib.parse import quote

from nextscale.infra.errors import UserError
from nextscale.infra.storage import FileInfo
from nextscale.jobs.sources import VideoRecord, caption_text
from nextscale.jobs.sources.columns import listed
from nextscale.jobs.sources.known_tables import MissingColumnError, choose_tables
from nextscale.jobs.sources.listing import Listing
from nextscale.jobs.sources.names import DATA, PICTURES, VIDEOS, split
from nextscale.jobs.sources.settings import KoalaSource, VideoListSource
from nextscale.jobs.sources.shards import Shard, in_parts
from nextscale.jobs.sources.tables import Column, Lost, iter_rows, parquet_files
from nextscale.jobs.sources.text_files.delimited import Table, open_table
from nextscale.jobs.sources.text_files.lines import is_seekable
from nextscale.jobs.sources.values import canonical, holds_text, text

WANTED = "lists of videos"

_COLUMNS = ("videoID", "url", "timestamp", "caption")
_SCORES = ("clarity_score", "aesthetic_score", "motion_score", "video_training_suitability_score")
_MAX_PACKED_BYTES = 64 << 20
"""Limit for a list that every shard must read from its start."""
_MAX_TIMES = 100
"""Characters of a `timestamp`."""

_ID = re.compile(r"(?:[?&]v=|youtu\.be/)([\w-]+)", re.ASCII)
_TITLED = re.compile(r".* \[([\w-]+)\]", re.DOTALL)
"""How yt-dlp names a video if it is not told otherwise: by its title, and then its id."""
_CLIP_NUMBER = re.compile(r"_\d+$", re.ASCII)


@dataclass(frozen=True)
class _Row:
    """A row of a list; `start` is where reading finds it again. A damaged one has a reason and no cells."""

    start: int
    place: str
    cells: Mapping[str, str]
    reason: str | None = None
    detail: str | None = None


def list_shards(source: VideoListSource, files: Sequence[FileInfo]) -> Listing:
    """Spans of `shard_records` rows, each with its list and those of its videos that are there.

    Raises:
        UserError: a list lacks a column.
    """
    videos = _by_name(files)
    if isinstance(source, KoalaSource):
        lists, listing = choose_tables(source.uri, files, _open_koala)
    else:
        lists, listing = parquet_files(files), Listing()
    for file in lists:
        for start, names in _cut(type(source), file, source.shard_records, frozenset(videos)):
            members = (file, *(videos[name] for name in names))
            listing.append(Shard(f"{len(listing):06d}", members, start=start))
    return listing


def read(
    source: VideoListSource, shard: Shard, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[VideoRecord]:
    """The records of a shard; only those in `wanted`, if given. No video is read or fetched."""
    file, *others = shard.files
    videos = _by_name(others)
    for row in islice(_rows(type(source), file, shard.start), source.shard_records):
        if wanted is None or row.place in wanted:
            record = _koala(row) if isinstance(source, KoalaSource) else VideoRecord(row.place)
            if row.reason is None and record.reason is None:
                yield _found(record, _names(row.cells), videos, source.address, max_bytes)
            else:
                yield replace(record, reason=record.reason or row.reason, detail=record.detail or row.detail)


def _found(
    record: VideoRecord, names: tuple[str, ...], videos: Mapping[str, FileInfo], address: str, max_bytes: int
) -> VideoRecord:
    """A record with its video, or with the URL to fetch it from, or with the reason why it has neither.

    `names` are those of the clip alone, if it has one, and of the whole video.
    """
    name = next((name for name in names if name in videos), None)
    if name is None and address:
        return replace(record, url=address.replace("{id}", quote(names[-1], safe="")))
    if name is None:
        return replace(record, reason="no_file", detail=f"there is no video {names[-1]}")
    if videos[name].bytes > max_bytes:
        detail = f"{videos[name].bytes} bytes, the limit is {max_bytes}"
        return replace(record, reason="too_many_bytes", detail=detail)
    if name != names[-1]:
        record = replace(record, start=0.0, end=None)
    return replace(record, video=videos[name].uri)


def _by_name(files: Sequence[FileInfo]) -> dict[str, FileInfo]:
    """The videos among some files by their ids: the last part of their path, without the extension."""
    named = [(*split(file.uri), file) for file in files]
    named.sort(key=lambda one: one[1] in VIDEOS)  # the last one of a name counts
    names = ((path.rpartition("/")[2], file) for path, ending, file in named if ending not in DATA | PICTURES)
    return {titled[1] if (titled := _TITLED.fullmatch(name)) else name: file for name, file in names}


@lru_cache(maxsize=1 << 8)
def _cut(
    kind: type[VideoListSource], file: FileInfo, size: int, known: frozenset[str]
) -> tuple[tuple[int, tuple[str, ...]], ...]:
    """Where each shard of a list starts, and which of the known videos it names.

    Cached, because discovery asks repeatedly, and lists can be large.
    """
    parts = []
    for part in in_parts(_rows(kind, file, 0), size, lambda row: row.start):
        named = dict.fromkeys(name for row in part if known and row.cells for name in _names(row.cells))
        parts.append((part[0].start, tuple(name for name in named if name in known)))
    return tuple(parts)


def _rows(kind: type[VideoListSource], file: FileInfo, start: int) -> Iterator[_Row]:
    """The rows of a list, from `start` on."""
    if issubclass(kind, KoalaSource):
        yield from _csv_rows(file, start)
        return
    columns = [Column("id", "text", holds_text)]
    for number, (place, row) in enumerate(iter_rows(file.uri, columns, start, others=False), start):
        if isinstance(row, Lost):
            yield _Row(number, place, {}, "not_parquet", row.problem)
        elif found := text(row["id"])[0]:
            yield _Row(number, place, {"id": found})
        else:
            yield _Row(number, place, {}, "no_file", "the row has no id")


def _open_koala(file: FileInfo) -> Table:
    """A list of Koala's.

    Raises:
        UserError: a column is missing, or the list is large and cannot be read from the middle.
    """
    table = open_table(file.uri, (*_COLUMNS, *_SCORES))
    if missing := [name for name in _COLUMNS if table.find(name) is None]:
        problem = f"no column {missing[0]!r}" if table.columns else "the file is empty"
        raise MissingColumnError(problem, file.uri, f"Correct the source; columns: {listed(table.columns)}")
    if file.bytes > _MAX_PACKED_BYTES and not is_seekable(file.uri):
        problem = f"over {_MAX_PACKED_BYTES:,} bytes, and compressed or in UTF-16"
        raise UserError(problem, file.uri, "Unpack it, as UTF-8, so that it can be read in parts")
    return table


def _csv_rows(file: FileInfo, start: int) -> Iterator[_Row]:
    """The rows of a table from the one at byte `start` on, with its columns as Koala spells them."""
    table = _open_koala(file)
    usual = {table.find(name): name for name in (*_COLUMNS, *_SCORES)}
    width = len(set(table.columns))
    for row in table.rows(start):
        place = f"{file.uri}#{row.offset:012d}"
        if len(row.cells) < width:
            yield _Row(
                row.offset, place, {}, "not_csv", row.problem or f"{len(row.cells)} cells instead of {width}"
            )
        else:
            cells = {usual.get(name, name): cell for name, cell in row.cells.items()}
            yield _Row(row.offset, place, cells | {name: cells[name].strip() for name in _COLUMNS[:3]})


def _names(cells: Mapping[str, str]) -> tuple[str, ...]:
    """What the file of a row's clip may be called, and then that of its video."""
    if "videoID" not in cells:
        return (cells["id"],)
    link = _ID.search(cells["url"])
    return cells["videoID"], link[1] if link else _CLIP_NUMBER.sub("", cells["videoID"])


def _koala(row: _Row) -> VideoRecord:
    """The record of a clip, still without its video."""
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
    """A cell as a JSON value: scores are numbers, which may have a decimal comma."""
    try:
        number = float(normalize("NFKC", cell).replace(",", ".")) if name.endswith("_score") else math.nan
    except ValueError:
        number = math.nan
    return number if math.isfinite(number) else cell.encode("utf-8", "replace").decode()


def _times(cell: str) -> tuple[float, float] | None:
    """Start and end of a clip in seconds, to the millisecond."""
    try:
        start, end = map(_seconds, ast.literal_eval(cell[:_MAX_TIMES]))
    except (ValueError, TypeError, SyntaxError, MemoryError, RecursionError):
        return None
    return (start, end) if 0 <= start < end < math.inf else None


def _seconds(time: Any) -> float:
    """Seconds from a number, or from `h:mm:ss.f`."""
    total = 0.0
    for part in str(time).split(":"):
        total = 60 * total + float(part)
    return round(total, 3)
