"""Split a large file of texts into *pieces*: shards that each cover a range of the file's rows.

The stage that measures the records splits the files, and later stages use its pieces. A listing keeps one
shard per file, so listing opens no large file, and a file stays in one drop, within which duplicates are
found. A record has the same name in a piece as in the whole file.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import replace

import pyarrow.parquet as pq

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.ingest.sources.files import UNREADABLE, why_damaged
from nextscale.jobs.ingest.sources.listings.changed_files import is_missing_file
from nextscale.jobs.ingest.sources.listings.entries import add_facts
from nextscale.jobs.ingest.sources.places import root_of_part
from nextscale.jobs.ingest.sources.read import has_changed_files
from nextscale.jobs.ingest.sources.readers.messages import list_keys
from nextscale.jobs.ingest.sources.readers.texts import ESCAPES
from nextscale.jobs.ingest.sources.settings import (
    MegaMathSource,
    MessagesSource,
    NemotronCcSource,
    OneSource,
    Source,
    TextJsonlSource,
    part_of,
)
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.tabular.arrow_files import is_arrow
from nextscale.jobs.ingest.sources.tabular.columnar import is_columnar
from nextscale.jobs.ingest.sources.text_files.delimited import open_table
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json, iter_records
from nextscale.jobs.ingest.sources.text_files.lines import is_seekable
from nextscale.jobs.ingest.sources.text_files.workbooks import is_workbook

PIECE_BYTES = 8 << 20
"""The size from which a piece ends. It is a few seconds of work, and decides where tars begin."""

MIN_PIECES = 4
"""The size, in pieces, up to which a file stays whole, because starting more workers would take longer."""

_SPLIT_KINDS = (TextJsonlSource, NemotronCcSource, MessagesSource, MegaMathSource)
_PIECE = re.compile(r"-p\d{6,}\Z")


def split_large_file(source: Source, shard: Shard, max_bytes: int) -> list[Shard]:
    """Return the pieces of a listed shard, or the shard itself if it is small or cannot be split.

    A text file is read once to number its rows, and a Parquet file is split between its row groups.
    `max_bytes` must be the limit with which the records are read, because an overlong line is always a row.
    """
    one, root = part_of(source, shard.part), root_of_part(source, shard.part)
    if not (root and isinstance(one, _SPLIT_KINDS)):
        return [shard]
    (file,) = shard.files
    if file.bytes <= MIN_PIECES * PIECE_BYTES or has_changed_files(source, shard):
        return [shard]
    starts: list[tuple[int, int]] = []
    counts: list[int] = []
    try:
        for start, offset, rows in _iter_starts(one, root.place(file.uri), ESCAPES * max_bytes):
            if not starts or offset - starts[-1][1] >= PIECE_BYTES:
                starts.append((start, offset))
                counts.append(0)
            counts[-1] += rows
    except (*UNREADABLE, UserError) as error:
        # The reader reports a missing or damaged file. Other errors must not decide how a file is split.
        if not is_missing_file(error):
            why_damaged(error, "")
        return [shard]
    if len(starts) < 2:
        return [shard]
    return [
        replace(
            shard,
            name=f"{shard.name}-p{number:06d}",
            files=(add_facts(file, json.dumps({"offset": offset})),),
            records=count,
            start=start,
        )
        for number, ((start, offset), count) in enumerate(zip(starts, counts, strict=True))
    ]


def get_listed_name(name: str) -> str:
    """Return the name of the listed shard that a piece belongs to. Other shards' names stay as they are."""
    return _PIECE.sub("", name)


def _iter_starts(source: OneSource, uri: str, max_row_bytes: int) -> Iterator[tuple[int, int, int]]:
    """Yield each place at which reading can start: its row's `start`, its offset, and the rows it adds.

    Nothing is yielded for a file that can only be read from its beginning, such as a compressed file.
    """
    if is_arrow(uri) or is_workbook(uri):
        return
    if is_columnar(uri):
        with storage.open_input(uri) as stream:
            footer, start, offset = pq.ParquetFile(stream).metadata, 0, 0
        for group in map(footer.row_group, range(footer.num_row_groups)):
            if group.num_rows:
                yield start, offset, group.num_rows
            start, offset = start + group.num_rows, offset + group.total_byte_size
    elif not is_seekable(uri):
        return
    elif is_json(uri):
        records = enumerate(iter_records(uri, max_row_bytes))
        yield from ((line, offset, 1) for line, (offset, text) in records if text != b"")
    else:
        assert isinstance(source, MessagesSource), "no other kind reads delimited tables"
        yield from ((row.offset, row.offset, 1) for row in open_table(uri, list_keys(source)).rows())
