"""Remember where the images of an uncompressed source tar are, and read some of them by their byte ranges.

The offsets are stored in the home's cache, under the tar's name and size. They may describe another version
of the tar, so the caller must compare the checksum of every image that it gets.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from contextlib import suppress

from pydantic import NonNegativeInt, TypeAdapter

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import add_checksum, read_entry
from nextscale.jobs.ingest.sources.places import place_of
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import Shard

Offsets = dict[str, tuple[NonNegativeInt, NonNegativeInt]]
"""The start and the end of each member's content, by the part of its record's name after the tar's name."""

_MAX_GAP_BYTES = 16 << 10
"""The largest distance at which two images share a request. It leaves room for headers and captions."""

_BATCH_BYTES = 16 << 20
"""The number of bytes that are requested before the first image among them is returned."""


def publish_offsets(shard: Shard, offsets: Offsets) -> None:
    """Store the offsets of a shard's tar, if the shard belongs to a home that can be written."""
    if shard.offsets_uri and offsets:
        with suppress(UserError):
            content = json.dumps(offsets, separators=(",", ":")).encode()
            storage.publish_if_changed(shard.offsets_uri, add_checksum(content))


def read_members(source: Source, shard: Shard, names: Collection[str]) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the presumed image of each named record, in the order of the tar.

    Nothing is yielded unless all offsets are known. A failure ends the iteration early. The caller then reads
    the remaining records with the source's reader, which reports the cause.
    """
    if shard.offsets_uri is None:
        return
    tar = shard.files[0].uri
    with suppress(UserError, OSError, KeyError, ValueError):
        offsets = TypeAdapter(Offsets).validate_json(read_entry(shard.offsets_uri) or b"{}")
        runs: list[list[tuple[int, int, str]]] = []
        size = 0
        for start, end, name in sorted((*offsets[name.removeprefix(tar)], name) for name in names):
            if not runs or start - runs[-1][-1][1] > _MAX_GAP_BYTES:
                runs.append([])
            size += end - (runs[-1][-1][1] if runs[-1] else start)
            runs[-1].append((start, end, name))
            if size >= _BATCH_BYTES:
                yield from _read_runs(place_of(source, tar), runs)
                runs, size = [], 0
        yield from _read_runs(place_of(source, tar), runs)


def _read_runs(uri: str, runs: list[list[tuple[int, int, str]]]) -> Iterator[tuple[str, bytes]]:
    """Read each run of neighbouring members with one request, and yield the members' names and contents."""
    spans = [(run[0][0], run[-1][1] - run[0][0]) for run in runs]
    blocks = storage._concurrently(lambda span: storage.read_range(uri, *span), spans, uri)
    for run, (first, _), block in zip(runs, spans, blocks, strict=True):
        yield from ((name, block[start - first : end - first]) for start, end, name in run)
