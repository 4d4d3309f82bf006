"""Preview a source: count its records if that is cheap, and sample a few of them."""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, groupby, islice, zip_longest
from operator import attrgetter
from typing import cast

from nextscale.infra.files import storage
from nextscale.infra.outputs.splits import OTHER, TEST
from nextscale.jobs.common.media.images import DecodeError, decode_reduced, shorter_side
from nextscale.jobs.common.media.previews import refuse_preview
from nextscale.jobs.ingest.sources import (
    RECORD_TYPES,
    UNREADABLE,
    AnyRecord,
    DialogueRecord,
    EditRecord,
    PageRecord,
    Record,
    SpannedVideo,
    TextRecord,
    VideoRecord,
    describe_text,
)
from nextscale.jobs.ingest.sources.fetched import Link, PageLinks
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.names import CAPTIONS, split
from nextscale.jobs.ingest.sources.read import read_links, read_records
from nextscale.jobs.ingest.sources.settings import ImageTableSource, Source, UrlSource, fetch_of
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.survey.file_types import format_count
from nextscale.jobs.ingest.sources.survey.setting import Setting
from nextscale.jobs.ingest.sources.table_copies import columnar_files
from nextscale.jobs.ingest.sources.tabular.columnar import count_rows
from nextscale.jobs.ingest.sources.turns import validate_turns

EXAMPLES = 5

_SAMPLE, _REMOTE_SAMPLE = 100, 10
"""The number of records to sample on a disk, and in an object store, where each may take several requests."""
_FOOTERS = 16
"""The maximum number of Parquet files whose footers are read to count a source's records."""
_MAX_BYTES = 1 << 30
_MAX_TEXT_BYTES = 10_000_000
"""The size from which curation rejects a text by default. Parsing a larger row takes gigabytes."""
_TEXT_LENGTH = 200
_PAGE_IMAGES, _ICON_SIDE = 3, 64


@dataclass(frozen=True)
class Example:
    """A sampled record for display: its name, its size or URL, its caption or text, and any problem."""

    name: str
    about: str | None
    caption: str | None
    problem: str | None


@dataclass(frozen=True)
class Preview:
    """The statistics and examples from a sample of a source's records."""

    records: int | None
    """The number of records in the whole source, or None if counting them would need a full read."""
    sampled: int
    captioned: int
    """The number of sampled records that have a caption or text."""
    problems: dict[str, int]
    """The number of sampled records that are unreadable or have an unusable caption, keyed by reason."""
    examples: list[Example]


@dataclass(frozen=True)
class _SampledRecord:
    example: Example
    reason: str | None
    images: Sequence[bytes]


def preview(setting: Setting, shards: Sequence[Shard]) -> Preview:
    """Preview a source by reading the first records of a few evenly spaced shards. No URL is downloaded.

    Args:
        setting: the source.
        shards: all shards of the source, with files identified by location.

    Raises:
        UserError: the reader refuses a file, or the storage fails.
    """
    return preview_with_images(setting, shards)[0]


def preview_with_images(setting: Setting, shards: Sequence[Shard]) -> tuple[Preview, list[Sequence[bytes]]]:
    """Preview a source as `preview` does, and also return the image files of each example."""
    is_remote = storage.is_remote(setting.root.folder)
    total = shards
    # Examples should come from the data that is used.
    shards = [one for one in shards if facts_of(one.files[0]).get("split") not in (TEST, OTHER)] or shards
    chosen = shards[:1] if is_remote else shards[:: math.ceil(len(shards) / EXAMPLES)]
    each = (_REMOTE_SAMPLE if is_remote else _SAMPLE) // len(chosen)
    samples = [_sample(setting, shard, each) for shard in chosen]
    seen = [one for one in chain.from_iterable(zip_longest(*samples)) if one is not None]
    is_all = len(chosen) == len(total) and all(len(sample) < each for sample in samples)
    found = Preview(
        records=len(seen) if is_all else _count(setting, total),
        sampled=len(seen),
        captioned=sum(bool(one.example.caption) for one in seen),
        problems=dict(Counter(one.reason for one in seen if one.reason).most_common()),
        examples=[one.example for one in seen[:EXAMPLES]],
    )
    return found, [one.images for one in seen[:EXAMPLES]]


def _count(setting: Setting, shards: Sequence[Shard]) -> int | None:
    if all(shard.records for shard in shards):
        return sum(shard.records for shard in shards)
    files = list({file.uri: file for shard in shards for file in shard.files}.values())
    # Shards of videos have no record count, because their clips are not known yet.
    if setting.kind == "folder":
        return sum(split(file.uri)[1] not in (*CAPTIONS, "json") for file in files)
    is_by_row = len(files) == len(shards) <= _FOOTERS and not isinstance(
        setting.source, UrlSource | ImageTableSource
    )
    return sum(map(count_rows, files)) if is_by_row and columnar_files(files) == files else None


def _sample(setting: Setting, shard: Shard, most: int) -> list[_SampledRecord]:
    source, is_text = cast(Source, setting.source), RECORD_TYPES[setting.family] is TextRecord
    records: Iterator[AnyRecord | Link] = (
        # A record with several URLs is shown with its first.
        (next(own) for _, own in groupby(read_links(source, shard), attrgetter("source")))
        if fetch_of(source)
        else read_records(source, shard, _MAX_TEXT_BYTES if is_text else _MAX_BYTES)
    )
    # Only the records that may become examples are decoded.
    return [_inspect_record(record, number < EXAMPLES) for number, record in enumerate(islice(records, most))]


def _inspect_record(record: AnyRecord | Link, decode: bool) -> _SampledRecord:
    images, text = _images(record), record.caption if isinstance(record, Link) else describe_text(record)
    about = record.url if isinstance(record, Link | VideoRecord) else None
    if isinstance(record, SpannedVideo):
        about = format_count(len(record.spans), "span")
    reason, detail = record.reason or getattr(record, "caption_problem", None), record.detail
    if not reason and (why := json.loads(getattr(record, "metadata", None) or "{}").get(UNREADABLE)):
        reason, detail = UNREADABLE, str(why)
    if not reason and isinstance(record, DialogueRecord):
        reason, detail = validate_turns(record.turns, len(record.images))
    if isinstance(record, PageLinks):
        is_local = record.has_local_images and not record.urls
        about = "no image to download" if is_local else format_count(len(record.urls), "URL")
    elif isinstance(record, PageRecord):  # An image that does not decode is no problem for its page.
        about = format_count(len(images), "image")
        images = list(islice(filter(_is_illustration, images), _PAGE_IMAGES)) if decode else []
    elif decode and images:
        try:
            for image in images:
                refuse_preview(image)
            about = ", ".join("{}x{}".format(*decode_reduced(image, 32)[1:]) for image in images)
        except DecodeError as error:
            reason, detail = error.reason, error.detail
    if text is not None:
        text = " ".join(text.split())
        text = text if len(text) <= _TEXT_LENGTH else f"{text[:_TEXT_LENGTH]}..."
    problem = f"{reason}: {detail}" if reason and detail else reason
    return _SampledRecord(Example(record.source, about, text, problem), reason, images if decode else ())


def _is_illustration(image: bytes) -> bool:
    try:
        return shorter_side(image) >= _ICON_SIDE
    except DecodeError:
        return False


def _images(record: AnyRecord | Link) -> Sequence[bytes]:
    match record:
        case Record():
            return [] if record.image is None else [record.image]
        case EditRecord():
            return [*record.inputs, *filter(None, [record.output])]
        case DialogueRecord() | PageRecord():
            return record.images
    return []
