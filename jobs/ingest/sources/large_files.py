"""Split a large file of rows into *pieces*: shards that each cover a range of the file's rows.

The stage that measures the records splits the files, and later stages use its pieces. A listing keeps one
shard per file, so listing opens no large file, and a file stays in one drop, within which duplicates are
found. A record has the same name in a piece as in the whole file. The other kinds of table are split when
they are listed, into `shard_records` rows.

A *stream* is a range of rows that can only be read from its beginning: a compressed or UTF-16 text file, an
Arrow file, or a row group of a Parquet file. Each piece of a stream decodes and skips the earlier rows.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import batched, pairwise
from typing import NamedTuple

import pyarrow.parquet as pq
from pydantic import BaseModel

from nextscale import __version__
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.ingest.sources.files import UNREADABLE, codec_of, why_damaged
from nextscale.jobs.ingest.sources.listings.bundles import Bundles
from nextscale.jobs.ingest.sources.listings.changed_files import is_missing_file
from nextscale.jobs.ingest.sources.listings.entries import add_facts
from nextscale.jobs.ingest.sources.places import root_of_part
from nextscale.jobs.ingest.sources.read import has_changed_files
from nextscale.jobs.ingest.sources.readers.jsonl import LINE_BYTES
from nextscale.jobs.ingest.sources.readers.messages import list_keys
from nextscale.jobs.ingest.sources.readers.texts import ESCAPES
from nextscale.jobs.ingest.sources.settings import (
    CommonCatalogSource,
    JsonlSource,
    LlavaOneVisionSource,
    MegaMathSource,
    MessagesSource,
    NemotronCcSource,
    OneSource,
    ParquetSource,
    Source,
    TextJsonlSource,
    part_of,
)
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.tabular.arrow_files import is_arrow
from nextscale.jobs.ingest.sources.tabular.columnar import count_rows, is_columnar
from nextscale.jobs.ingest.sources.text_files.delimited import open_table
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json, iter_records
from nextscale.jobs.ingest.sources.text_files.lines import is_seekable
from nextscale.jobs.ingest.sources.text_files.workbooks import is_workbook

PIECE_BYTES = 8 << 20
"""The size from which a piece of texts ends. It is a few seconds of work, and decides where tars begin."""

MIN_PIECES = 4
"""The size, in pieces, up to which a file stays whole, because starting more workers would take longer."""

PIECE_IMAGES = 500
"""The number of rows from which a piece ends, if the rows have images. Those may lie in other files."""

MAX_STREAM_PIECES = 8
"""The number of pieces that the streams of a drop's files share, which bounds the repeated decoding."""

_TEXT_KINDS = (TextJsonlSource, NemotronCcSource, MessagesSource, MegaMathSource)
_IMAGE_KINDS = (JsonlSource, ParquetSource, CommonCatalogSource, LlavaOneVisionSource)
_PIECE = re.compile(r"-p\d{6,}\Z")


class _Range(NamedTuple):
    """Consecutive rows: the `start` and the byte offset of the first row, and the number of rows."""

    start: int
    offset: int
    rows: int


class _Layout(BaseModel, defer_build=True):
    """The places at which a file can be split. A missing or damaged file has none."""

    streams: list[tuple[int, int]] = []
    """The rows and bytes of each stream of a Parquet or Arrow file."""
    pieces: list[_Range] = []
    """The pieces of the usual size in a file of JSON or CSV."""
    is_stream: bool = False
    """Whether that file is a stream."""

    def split(self, stream_pieces: int, has_images: bool) -> list[_Range]:
        """Return the file's pieces, of which no stream has more than `stream_pieces`."""
        if self.streams:
            return _join_ranges(_divide_streams(self.streams, stream_pieces), has_images)
        step = 1 + max(0, len(self.pieces) - 1) // stream_pieces if self.is_stream else 1
        groups = batched(self.pieces, step, strict=False)
        return [some[0]._replace(rows=sum(piece.rows for piece in some)) for some in groups]


def split_large_files(
    source: Source, shards: Sequence[Shard], max_bytes: int, cache: str | None = None
) -> list[Shard]:
    """Return a drop's listed shards, with each large file replaced by its pieces.

    The pieces do not depend on the machine. `max_bytes` must be the limit with which the records are read,
    because an overlong line is always a row. The home's folder `cache` remembers the pieces of each file, so
    that an update opens no unchanged file.
    """
    stream_pieces = max(1, MAX_STREAM_PIECES // max(1, len(shards)))
    split = partial(_split_file, source, max_bytes=max_bytes, stream_pieces=stream_pieces, cache=cache)
    return [piece for shard in shards for piece in split(shard)]


def get_listed_name(name: str) -> str:
    """Return the name of the listed shard that a piece belongs to. Other shards' names stay as they are."""
    return _PIECE.sub("", name)


def _split_file(
    source: Source, shard: Shard, max_bytes: int, stream_pieces: int, cache: str | None
) -> list[Shard]:
    """Return the pieces of a listed shard, or the shard itself if it is small or cannot be split."""
    one, root = part_of(source, shard.part), root_of_part(source, shard.part)
    if not (root and isinstance(one, _TEXT_KINDS + _IMAGE_KINDS)):
        return [shard]
    file, has_images = shard.files[0], isinstance(one, _IMAGE_KINDS)
    is_small = not has_images and file.bytes <= MIN_PIECES * PIECE_BYTES
    is_llava_json = isinstance(one, LlavaOneVisionSource) and not is_columnar(file.uri)
    if is_small or is_llava_json or has_changed_files(source, shard):
        return [shard]
    located = replace(file, uri=root.place(file.uri))
    splits_streams = stream_pieces > 1
    salt = digest([__version__, as_compared(one), max_bytes, splits_streams, PIECE_BYTES, PIECE_IMAGES])
    read = partial(_read_layout, one, located, max_bytes, splits_streams)
    layout = _recall_layout(cache, Bundles(source, shard, salt), read) if cache else read()
    pieces = layout.split(stream_pieces, has_images)
    if len(pieces) < 2 or (has_images and sum(piece.rows for piece in pieces) <= MIN_PIECES * PIECE_IMAGES):
        return [shard]
    return [
        replace(
            shard,
            name=f"{shard.name}-p{number:06d}",
            files=(add_facts(file, json.dumps({"offset": piece.offset})),),
            records=piece.rows,
            start=piece.start,
        )
        for number, piece in enumerate(pieces)
    ]


def _recall_layout(cache: str, bundles: Bundles, read: Callable[[], _Layout]) -> _Layout:
    """Return the layout that was read from the same file before, or else read and store it."""
    if len(bundles.keys) != 1 or bundles.keys[0] is None:
        return read()
    uri = storage.join(cache, "pieces-1", f"{bundles.keys[0]:016x}.json")
    if data := read_entry(uri):
        return _Layout.model_validate_json(data)
    layout = read()
    if not bundles.find_changed([0]):
        write_entry(uri, layout.model_dump_json().encode())
    return layout


def _read_layout(source: OneSource, file: FileInfo, max_bytes: int, splits_streams: bool) -> _Layout:
    """Read the footer of a Parquet file, or number the rows of another file."""
    try:
        if is_columnar(file.uri):
            return _Layout(streams=_list_streams(file, splits_streams))
        return _number_text_rows(source, file.uri, max_bytes, splits_streams)
    except (*UNREADABLE, UserError) as error:
        # The reader reports a missing or damaged file. Other errors must not decide how a file is split.
        if not is_missing_file(error):
            why_damaged(error, "")
        return _Layout()


def _join_ranges(ranges: Iterable[tuple[int, int, int]], has_images: bool) -> list[_Range]:
    """Join consecutive ranges of rows into pieces of the usual size."""
    firsts: list[tuple[int, int]] = []
    counts: list[int] = []
    for start, offset, rows in ranges:
        if not firsts or (
            counts[-1] >= PIECE_IMAGES if has_images else offset - firsts[-1][1] >= PIECE_BYTES
        ):
            firsts.append((start, offset))
            counts.append(0)
        counts[-1] += rows
    return [_Range(*first, count) for first, count in zip(firsts, counts, strict=True)]


def _list_streams(file: FileInfo, splits_streams: bool) -> list[tuple[int, int]]:
    """Return the rows and bytes of each stream of a Parquet or Arrow file."""
    if is_arrow(file.uri):
        streams = [(count_rows(file), file.bytes)] if splits_streams else []
    else:
        with storage.open_input(file.uri) as stream:
            footer = pq.ParquetFile(stream).metadata
        groups = map(footer.row_group, range(footer.num_row_groups))
        streams = [(group.num_rows, group.total_byte_size) for group in groups]
    # A damaged footer may declare any number of rows, and a piece would report each of them as lost.
    return [] if sum(abs(rows) for rows, _ in streams) > file.bytes else streams


def _divide_streams(streams: Sequence[tuple[int, int]], stream_pieces: int) -> Iterator[_Range]:
    """Yield equal parts of each stream. Their offsets are estimates."""
    start = offset = 0
    for rows, size in streams:
        for first, end in pairwise(rows * part // stream_pieces for part in range(stream_pieces + 1)):
            if end > first:
                yield _Range(start + first, offset + size * first // rows, end - first)
        start, offset = start + rows, offset + size


def _number_text_rows(source: OneSource, uri: str, max_bytes: int, splits_streams: bool) -> _Layout:
    """Read a file of JSON or CSV once to number its rows, if it can be split."""
    with storage.open_input(uri) as stream:
        is_slow = is_workbook(uri) or codec_of(stream) in ("bz2", "xz")
    is_stream = not is_seekable(uri)
    if is_slow or (is_stream and not splits_streams):
        return _Layout()
    pieces = _join_ranges(_iter_text_rows(source, uri, max_bytes), isinstance(source, _IMAGE_KINDS))
    return _Layout(pieces=pieces, is_stream=is_stream)


def _iter_text_rows(source: OneSource, uri: str, max_bytes: int) -> Iterator[tuple[int, int, int]]:
    """Yield a range for each row of a file of JSON or CSV. Damage raises an `OSError`."""
    if is_json(uri):
        records = iter_records(uri, LINE_BYTES if isinstance(source, JsonlSource) else ESCAPES * max_bytes)
        yield from ((line, offset, 1) for line, (offset, text) in enumerate(records) if text != b"")
        return
    assert isinstance(source, MessagesSource), "no other kind reads delimited tables"
    for row in open_table(uri, list_keys(source)).rows():
        if row.reason == "damaged":
            raise OSError(row.problem)
        yield row.offset, row.offset, 1
