"""Estimate the size of a source from its file listing and a sample of its records.

Nothing is written, and no image is downloaded from a URL list.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby, islice
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY
from nextscale.infra.outputs.document import Family
from nextscale.jobs.common.media.images import DecodeError, decode_reduced, shorter_side
from nextscale.jobs.discovery.discover import find_shards, list_shards
from nextscale.jobs.ingest.sources import (
    AnyRecord,
    DialogueRecord,
    VideoRecord,
    describe_text,
    list_images,
    read,
)
from nextscale.jobs.ingest.sources.settings import FolderSource, Source, _plugins_of, fetch_of, part_of
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.plan.estimate.known_backbones import load_counting_tokenizer
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.recipe import Recipe

if TYPE_CHECKING:
    from nextscale.model.text import TextTokenizer

SHARDS, RECORDS = 4, 16
"""The sample for each part of a source: the first `RECORDS` records of `SHARDS` evenly spaced shards."""

_SIZED, _SIZED_SHARDS, _MOST_APART = 96, 12, 4
"""The number of images whose sizes are sampled, and the most shards and the largest stride of a sample.

The stride skips neighbouring images in a folder, which tend to be alike.
"""

_MAX_BYTES = 1 << 30
_SIZES = ("kilobytes", "megapixels", "text_tokens", "captioned", "imported_kilobytes")


class Survey(NamedTuple):
    """The estimated size of a source, and the shards that can be read without downloading images."""

    records: Records
    shards: Sequence[Shard] = ()


def survey(recipe: Recipe, family: Family, home: str | None = None) -> Records:
    """Return only the size of a family's source; see `survey_source`."""
    return survey_source(recipe, family, home).records


def survey_source(recipe: Recipe, family: Family, home: str | None = None) -> Survey:
    """Estimate the record count and mean record size of a family's source, unless `expected` states them.

    If `home` has a current listing of the source, the source is not listed again.

    Raises:
        UserError: the source is empty, cannot be reached, or is a plug-in whose size is not stated.
    """
    if family in recipe.expected:
        return Survey(_apply_shard_sizes(recipe.expected[family], getattr(recipe.sources, family)))
    if getattr(recipe.sources, family) == BASE_FAMILY and BASE_FAMILY in recipe.expected:
        return Survey(_apply_shard_sizes(recipe.expected[BASE_FAMILY], recipe.sources.t2i))
    source = recipe.sources.given()[family]
    if plugins := _plugins_of(source):
        fix = f"Say how many records to expect: --set expected.{family}.count=10000"
        raise UserError(
            f"{plugins[0].target} is only called in a run, so the source's size is unknown",
            f"sources.{family}",
            fix,
        )
    shards, text = find_shards(recipe, home, family), load_counting_tokenizer(recipe)
    found = merged(
        [_survey_part(family, source, list(own), text) for _, own in groupby(shards, attrgetter("part"))]
    )
    drops = math.ceil(len(shards) / source.drop_shards)
    sizes = {"per_shard": found.count / len(shards), "per_drop": found.count / drops}
    return Survey(found.model_copy(update=sizes), _without_url_lists(source, shards))


def _without_url_lists(source: Source, shards: list[Shard]) -> list[Shard]:
    return [shard for shard in shards if not fetch_of(part_of(source, shard.part))]


def _apply_shard_sizes(expected: Records, source: object) -> Records:
    """Return the expected records in the shards and drops of a folder, unless they have other sizes."""
    usual = Records(count=0)
    if not isinstance(source, FolderSource) or (expected.per_shard, expected.per_drop) != (
        usual.per_shard,
        usual.per_drop,
    ):
        return expected
    sizes = {"per_shard": source.shard_records, "per_drop": source.shard_records * source.drop_shards}
    return expected.model_copy(update=sizes)


def shorter_sides(source: Source, max_bytes: int) -> list[int]:
    """Return the shorter side, in pixels, of each image in a sample of a source. URL lists are skipped.

    Raises:
        UserError: the source is empty, or cannot be reached.
    """
    shards, sides = _without_url_lists(source, list_shards(BASE_FAMILY, source)), []
    for record, _ in sample_records(lambda one: read.read_pictures(source, one, max_bytes), shards, _SIZED):
        with suppress(DecodeError):
            sides.append(shorter_side(record.image or b""))
    return sides


def sample_records[R](
    read_shard: Callable[[Shard], Iterator[R]], shards: Sequence[Shard], count: int, stride: int = _MOST_APART
) -> Iterator[tuple[R, Shard]]:
    """Yield up to `count` records from evenly spaced shards, at most `stride` apart, each with its shard."""
    spread = spread_shards(shards, count)
    for shard in spread:
        wanted = count // len(spread)
        step = min(max(1, shard.records // wanted), stride)
        for record in islice(read_shard(shard), 0, wanted * step, step):
            yield record, shard


def spread_shards(shards: Sequence[Shard], count: int) -> Sequence[Shard]:
    """Return up to `count` evenly spaced shards, and never more than a sample may open."""
    return shards[:: max(1, math.ceil(len(shards) / min(count, _SIZED_SHARDS)))]


def merged(parts: Sequence[Records]) -> Records:
    """Combine the size estimates of several sets of records, adding counts and averaging sizes."""
    count = sum(part.count for part in parts)
    means = {name: sum(getattr(p, name) * p.count for p in parts) / (count or 1) for name in _SIZES}
    shards, drops = sum(part.shards for part in parts), sum(part.drops for part in parts)
    return Records(count=count, per_shard=count / shards, per_drop=count / drops, **means)


def _survey_part(family: Family, source: Source, shards: list[Shard], text: TextTokenizer) -> Records:
    count: float = sum(shard.records for shard in shards)
    if fetch_of(part_of(source, shards[0].part)):
        return Records(count=count or len(shards) * sum(1 for _ in read.read_links(source, shards[0])))
    if uncounted := [shard for shard in shards if not shard.records]:
        # Archives do not state their record count. One is read, and the others are extrapolated from their
        # bytes.
        one = sorted(uncounted, key=_bytes)[len(uncounted) // 2]
        count += sum(1 for _ in read.list_names(source, one)) * sum(map(_bytes, uncounted)) / _bytes(one)
    sizes = [size for shard in spread_shards(shards, SHARDS) for size in _sample_sizes(source, shard, text)]
    found = Records(count=count, **dict(zip(_SIZES, np.mean(sizes, axis=0), strict=True)) if sizes else {})
    if not (sizes and family == BASE_FAMILY and isinstance(part_of(source, shards[0].part), FolderSource)):
        return found
    # The listing has the exact bytes of a folder, in which the sample may have missed a few large images.
    factor = sum(map(_bytes, shards)) / 1e3 / count / found.kilobytes
    exact = {"kilobytes": found.kilobytes * factor, "megapixels": found.megapixels * max(1, factor)}
    return found.model_copy(update=exact)


def _bytes(shard: Shard) -> int:
    return max(1, sum(file.bytes for file in shard.files))


def _sample_sizes(source: Source, shard: Shard, text: TextTokenizer) -> Iterator[tuple[float, ...]]:
    """Yield the `_SIZES` of the usable records among the first of a shard."""
    drafts = [draft.complete() for draft in islice(read.read_drafts(source, shard, _MAX_BYTES), RECORDS)]
    for draft, record in zip(drafts, read.load_records(source, shard, drafts, _MAX_BYTES), strict=True):
        if sizes := _sizes(record, text):
            yield *sizes, read.count_copied_bytes(source, shard, draft) / 1e3


def _sizes(record: AnyRecord, text: TextTokenizer) -> tuple[float, ...] | None:
    """Return a record's `_SIZES` but the last, or None if it cannot be read."""
    from nextscale.jobs.curate.video.clips import open_video

    if record.reason is not None:
        return None
    pictures, words = list_images(record), _join_texts(record)
    size = sum(map(len, pictures)) + len(words.encode())
    try:
        pixels: float = sum(math.prod(decode_reduced(picture, 32)[1:]) for picture in pictures)
        if isinstance(record, VideoRecord):
            if record.video is None:
                return None
            with open_video(record) as video:
                pixels = (
                    video.width
                    * video.height
                    * video.fps
                    * max(0, (record.end or video.seconds or 0) - record.start)
                )
    except DecodeError:
        return None
    return size / 1e3, pixels / 1e6, len(text.encode(words)), bool(words.strip())


def _join_texts(record: AnyRecord) -> str:
    if isinstance(record, DialogueRecord):  # The names of the roles are not trained on.
        return " ".join(turn.text for turn in record.turns)
    return describe_text(record) or ""
