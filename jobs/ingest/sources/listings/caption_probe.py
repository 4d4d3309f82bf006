"""Find out quickly whether a source of images has any caption."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice

from nextscale.jobs.ingest.sources.layouts.groups import groups_of
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.names import PICTURES
from nextscale.jobs.ingest.sources.places import roots
from nextscale.jobs.ingest.sources.read import read_pictures
from nextscale.jobs.ingest.sources.settings import FolderSource, Mix, PluginSource, Source, fetch_of, part_of
from nextscale.jobs.ingest.sources.shards import Shard, read_shards

_SPREAD = 8
"""The number of drops, and of shards per drop, that are sampled to find out if a source has any caption.

Folder sources are not sampled, because their listings already show which images have captions.
"""

_RECORDS = 256
"""The number of records to check for captions in each sampled shard."""


def count_captionless(source: Source, drops: Sequence[str], max_bytes: int) -> int:
    """Search a source for a caption. Return 0 if there may be one, or else the number of images checked.

    All images of a folder source are checked. Other sources are sampled.

    Args:
        source: the recipe's source.
        drops: the output folders of the source's listings.
        max_bytes: the size above which an image is not read.
    """
    if next(roots(source), None) is None:  # Generated images always have captions.
        return 0
    searched = 0
    # Errors are left to the stage that reads the source, which reports them better and survives more of them.
    with suppress(Exception):
        for may_have_one in _search(source, drops, max_bytes):
            if may_have_one:
                return 0
            searched += 1
        return searched
    return 0


def _search(source: Source, drops: Sequence[str], max_bytes: int) -> Iterator[bool]:
    """Yield, for each image that is checked, whether it may have a caption."""
    if isinstance(source, FolderSource):
        yield from (
            one for drop in drops for shard in read_shards(drop) for one in _check_listed_captions(shard)
        )
        return
    # A part of a mix may lie in a single drop, so all drops of a mix are searched.
    for drop in drops if isinstance(source, Mix) else _sample_evenly(drops):
        shards = read_shards(drop)
        for part in dict.fromkeys(shard.part for shard in shards):
            # These sources have no records to read until they are downloaded or imported.
            if fetch_of(one := part_of(source, part)) or isinstance(one, PluginSource):
                yield True
            for shard in _sample_evenly([own for own in shards if own.part == part]):
                records = islice(read_pictures(source, shard, max_bytes), _RECORDS)
                yield from (bool(own.caption or own.caption_problem) for own in records if not own.reason)


def _check_listed_captions(shard: Shard) -> Iterator[bool]:
    for group in groups_of(shard.files, PICTURES):
        for facts in map(facts_of, group.media):
            yield bool(
                group.captions or group.sidecars or facts.get("caption") or facts.get("caption_problem")
            )


def _sample_evenly[T](items: Sequence[T]) -> Sequence[T]:
    return items[:: max(1, -(-len(items) // _SPREAD))]
