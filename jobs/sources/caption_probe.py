"""Find out quickly whether a source of images has any caption."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import TypeVar

from nextscale.jobs.sources.entries import facts_of
from nextscale.jobs.sources.layouts.groups import groups_of
from nextscale.jobs.sources.names import PICTURES
from nextscale.jobs.sources.places import roots
from nextscale.jobs.sources.read import read_pictures
from nextscale.jobs.sources.settings import FolderSource, Mix, PluginSource, Source, UrlSource, part_of
from nextscale.jobs.sources.shards import Shard, read_shards

T = TypeVar("T")

_SPREAD = 8
"""If a listing does not show captions: how many drops are searched, and how many shards of each."""

_RECORDS = 256
"""How many records of each of these shards."""


def count_captionless(source: Source, drops: Sequence[str], max_bytes: int) -> int:
    """How many images were searched in vain: all of a folder, else a sample. 0 if one has a caption.

    Args:
        source: the recipe's.
        drops: the folders of its listings.
        max_bytes: larger images are not read.
    """
    if next(roots(source), None) is None:  # generated images come with captions
        return 0
    searched = 0
    # The stage that reads the source reports its faults better, and survives more of them.
    with suppress(Exception):
        for may_have_one in _search(source, drops, max_bytes):
            if may_have_one:
                return 0
            searched += 1
        return searched
    return 0


def _search(source: Source, drops: Sequence[str], max_bytes: int) -> Iterator[bool]:
    if isinstance(source, FolderSource):
        yield from (one for drop in drops for shard in read_shards(drop) for one in _listed(shard))
        return
    for drop in drops if isinstance(source, Mix) else _some(drops):  # a part of a mix may be in one drop
        shards = read_shards(drop)
        for part in dict.fromkeys(shard.part for shard in shards):
            if isinstance(part_of(source, part), UrlSource | PluginSource):  # nothing to read yet
                yield True
            for shard in _some([one for one in shards if one.part == part]):
                records = islice(read_pictures(source, shard, max_bytes), _RECORDS)
                yield from (bool(one.caption or one.caption_problem) for one in records if not one.reason)


def _listed(shard: Shard) -> Iterator[bool]:
    for group in groups_of(shard.files, PICTURES):
        for facts in map(facts_of, group.media):
            yield bool(
                group.captions or group.sidecars or facts.get("caption") or facts.get("caption_problem")
            )


def _some(items: Sequence[T]) -> Sequence[T]:
    return items[:: max(1, -(-len(items) // _SPREAD))]
