"""Define shards, the units of work that a source is split into, and store and read a drop's listing.

A source's files are identified by name (see `places`). Files that a stage has written lie in the home. They
are stored by their path relative to the listing's folder, so that a home can be moved.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.checksums import checksum
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.formats import require_format
from nextscale.infra.outputs.manifest import FileEntry, Output, digest, read_table
from nextscale.jobs.ingest.sources.listings.entries import FileWithFacts, facts_of
from nextscale.jobs.ingest.sources.places import root_of_part
from nextscale.jobs.ingest.sources.settings import JsonlSource, Source, part_of

SHARDS = "data/shards.parquet"

NAMES_FILES = "paths:"
"""The prefix of a Parquet file's version that marks a table whose rows refer to image files by path."""

_SCHEMA = pa.schema(
    [
        ("shard", pa.string()),
        ("part", pa.string()),
        ("records", pa.int64()),
        ("start", pa.int64()),
        ("uri", pa.string()),
        ("bytes", pa.int64()),
        ("version", pa.string()),
    ]
)

_OUTPUT = re.compile(r"(?P<home>.*)/(?:raw|curated)/\w+(?:/[^/]+){1,2}/[0-9a-f]{16}")
"""The pattern of an output folder with a listing."""

_PIECE = re.compile(r"-[pr]\d{6,}\Z")
_FORMAT_KEY = b"nextscale.format"
_FORMAT = 2
_SCHEMA_WITH_FACTS = _SCHEMA.append(pa.field("facts", pa.string())).with_metadata({_FORMAT_KEY: str(_FORMAT)})
"""The Parquet schema of a drop's listing in which some file has extra metadata, such as a caption.

Other listings stay in format 1, without the column `facts`, so that the outputs of later stages stay valid.
"""


@dataclass(frozen=True)
class Shard:
    """A part of a source that one unit of work reads, given as an ordered list of files.

    `records` is the number of records in the shard, or 0 if that is unknown before reading. `start` is the
    position of the first record, for generated sources and for shards that cover a range of a file's rows.
    """

    name: str
    files: tuple[FileInfo, ...]
    records: int = 0
    start: int = 0
    part: str = ""
    """The name of the mix's part that the shard belongs to. It is empty if the source is not a mix."""
    home: str | None = field(default=None, compare=False, repr=False)
    """The home from whose listing the shard was read, if any."""


def in_parts[T](items: Iterable[T], size: int, key: Callable[[T], object]) -> Iterator[list[T]]:
    """Yield the items in chunks of `size`, extending a chunk to keep neighbours with equal keys together."""
    part: list[T] = []
    for item in items:
        if len(part) >= size and key(item) != key(part[-1]):
            yield part
            part = []
        part.append(item)
    if part:
        yield part


def publish_shards(output: Output, shards: Iterable[Shard]) -> FileEntry:
    """Write a drop's shards to an output as a Parquet listing, with one row per file."""
    rows = [
        {
            "shard": shard.name,
            "part": shard.part,
            "records": shard.records,
            "start": shard.start,
            "uri": storage.way(output.uri, file.uri) if storage.is_absolute(file.uri) else file.uri,
            "bytes": file.bytes,
            "version": file.version,
            "facts": file.facts if isinstance(file, FileWithFacts) else None,
        }
        for shard in shards
        for file in shard.files
    ]
    schema = _SCHEMA_WITH_FACTS if any(row["facts"] for row in rows) else _SCHEMA
    return output.publish_table(SHARDS, pa.Table.from_pylist(rows, schema=schema))


def read_shards(folder: str) -> list[Shard]:
    """Read the shards from the listing in an output folder, in order.

    Raises:
        UserError: a newer release wrote the listing.
    """
    table = read_table(uri := storage.join(folder, SHARDS))
    require_format(int((table.schema.metadata or {}).get(_FORMAT_KEY, 1)), _FORMAT, "the listing", uri)
    rows = table.to_pylist()
    for row in rows:
        if storage.is_way(row["uri"]):
            row["uri"] = storage.follow(folder, row["uri"])
    shards, home = [], found["home"] if (found := _OUTPUT.fullmatch(folder)) else None
    for (name, part, records, start), group in groupby(rows, itemgetter("shard", "part", "records", "start")):
        files = tuple(map(_file, group))
        shards.append(Shard(name, files, records, start, part, home))
    return shards


def _file(row: dict[str, Any]) -> FileInfo:
    fields = row["uri"], row["bytes"], row["version"]
    return FileWithFacts(*fields, row["facts"]) if row.get("facts") else FileInfo(*fields)


def contents(source: Source, shard: Shard) -> list[tuple[str, str]] | None:
    """Return the name of each file in a shard, with a checksum or version that identifies its content.

    Return None if the shard has no source files, or holds only parts of files, such as members of an archive.
    """
    root = root_of_part(source, shard.part)
    names = [file.uri for file in shard.files if "reason" not in facts_of(file)]
    if root is None or any("#" in name or storage.is_absolute(name) for name in names):
        return None
    # The version of a list also covers the images that it refers to, which are not files of its shard.
    has_paths = isinstance(part_of(source, shard.part), JsonlSource) or shard.files[0].version.startswith(
        NAMES_FILES
    )
    if storage.is_remote(root.folder) or has_paths:
        return [(file.uri, file.version) for file in shard.files]
    return [(file.uri, _content(file, Path(root.place(file.uri)))) for file in shard.files]


def _content(file: FileInfo, path: Path) -> str:
    try:
        if not isinstance(file, FileWithFacts):
            return checksum(path)
        return digest([file.facts, None if "reason" in facts_of(file) else checksum(path)])
    except FileNotFoundError, NotADirectoryError, UserError:
        if path.exists():
            raise
        return "vanished"


def without_versions(shards: Iterable[Shard]) -> list[Shard]:
    """Clear the file versions in shards, so that later stages ignore files rewritten with equal content."""
    return [
        replace(shard, files=tuple(replace(file, version="") for file in shard.files)) for shard in shards
    ]


def is_piece(shard: Shard) -> bool:
    """Return whether a shard is a *piece*: a range of the rows of a large file, which one worker measures."""
    return _PIECE.search(shard.name) is not None


def get_listed_name(name: str) -> str:
    """Return the name of the listed shard that a piece belongs to. Other shards' names stay as they are."""
    return _PIECE.sub("", name)


def cut_shard(shard: Shard, records: int) -> Shard:
    """Return a shard with only its first records.

    An uncounted shard stays uncounted, because a video gives several clips. Its name then states the cut.
    """
    return (
        replace(shard, records=records) if shard.records else replace(shard, name=f"{shard.name}-n{records}")
    )


def get_cut(shard: Shard) -> int | None:
    """Return the number of records after which `cut_shard` has cut an uncounted shard, if it has."""
    return int(found[1]) if (found := re.search(r"-n(\d+)\Z", shard.name)) else None
