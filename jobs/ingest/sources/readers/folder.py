"""Read a folder of images with captions.

A caption comes from a `.txt` or `.json` file of the same name, from a list, or from the folder's name. Every
image is a record, whatever its extension (see `names`), and also inside zip files. A `.txt` without an image
is not a record. Captions from lists are stored with the listing (see `layouts.lists`).
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.git_lfs import POINTER, pointer_error
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.common.runtime.ahead import Load, ahead
from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES, UNREADABLE, Record, json_caption
from nextscale.jobs.ingest.sources.layouts.caption_files import decode_caption, holds_boxes, join_captions
from nextscale.jobs.ingest.sources.layouts.folder_listing import recognise
from nextscale.jobs.ingest.sources.layouts.groups import Group, folder_of, groups_of
from nextscale.jobs.ingest.sources.layouts.kohya import captions_in, is_kohya
from nextscale.jobs.ingest.sources.layouts.lists import OTHER_CAPTIONS
from nextscale.jobs.ingest.sources.layouts.sidecars import MAX_INFO_BYTES, parse_info, parse_sidecar
from nextscale.jobs.ingest.sources.layouts.takeout import DESCRIPTION, TAKEN
from nextscale.jobs.ingest.sources.layouts.zips import (
    DamagedZipError,
    name_in_archive,
    read_file,
    with_content,
)
from nextscale.jobs.ingest.sources.listings.changed_files import (
    has_changed,
    is_missing_file,
    make_changed_record,
)
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import CAPTIONS, PICTURES, split
from nextscale.jobs.ingest.sources.settings import FolderSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.tabular.values import canonical

WANTED = "images"

_CAPTION_KEYS = ("caption", "text", "prompt")

_Neighbours = Callable[[str], bytes]
"""A function that joins a shard's caption files in one folder, to show their code page."""


def list_shards(
    source: FolderSource,
    files: Sequence[FileInfo],
    kind: frozenset[str] = PICTURES,
    full: float = math.inf,
) -> list[Shard]:
    """Split files into shards of about `shard_records` images. Files that share a name stay together.

    Args:
        source: the recipe's source.
        files: all files below the source's folder.
        kind: the extensions of the media to read, `PICTURES` or `VIDEOS`.
        full: the total size of media, in bytes, at which a shard is closed early.

    Raises:
        UserError: a list is ambiguous, or does not match the settings.
    """
    listing = Listing()
    listing.extend(cut_into_shards(source, recognise(source, files, kind, listing), full))
    return listing


def cut_into_shards(source: FolderSource, groups: Iterable[Group], full: float = math.inf) -> list[Shard]:
    """Put groups of files into shards of about `shard_records` images, or of `full` bytes of them."""
    shards: list[Shard] = []
    members: list[FileInfo] = []
    records = size = 0
    for group in groups:
        if records and (records + len(group.media) > source.shard_records or size >= full):
            shards.append(Shard(f"{len(shards):06d}", tuple(members), records))
            members, records, size = [], 0, 0
        members += sorted(group.media + group.captions + group.sidecars, key=lambda file: file.uri)
        records += len(group.media)
        size += sum(file.bytes for file in group.media)
    if members:
        shards.append(Shard(f"{len(shards):06d}", tuple(members), records))
    return shards


def read(
    source: FolderSource, shard: Shard, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[Record]:
    """Yield a shard's records with their image bytes, restricted to `wanted` if that is given."""

    neighbours = cache(partial(_join_captions, shard))

    def read_one(pair: tuple[FileInfo, Group]) -> Record:
        record = _describe_file(
            *pair, max_bytes, source.caption_key, neighbours, is_reread=wanted is not None
        )
        return with_content(record, pair[0])

    # A store needs a request for each file, so several files are read at once.
    is_remote = all(storage.is_remote(file.uri) and not name_in_archive(file) for file in shard.files)
    at_once = storage._REQUESTS if is_remote else 0
    files = _list_media(shard, wanted, PICTURES)
    yield from ahead(files, read_one, lambda pair: Load(1, pair[0].bytes), 2 * at_once, at_once)


def describe(
    shard: Shard,
    max_bytes: int,
    wanted: frozenset[str] | None,
    kind: frozenset[str] = PICTURES,
    caption_key: str | None = None,
) -> Iterator[Record]:
    """Yield a shard's records with their captions and metadata, but without reading their images.

    Images that differ only in their extension and share a caption file are marked in `detail`. Curation keeps
    only the first of them that passes the filters.

    Raises:
        UserError: a caption file is a Git LFS pointer.
    """
    neighbours = cache(partial(_join_captions, shard))
    for file, group in _list_media(shard, wanted, kind):
        yield _describe_file(file, group, max_bytes, caption_key, neighbours, is_reread=wanted is not None)


def _list_media(
    shard: Shard, wanted: frozenset[str] | None, kind: frozenset[str]
) -> Iterator[tuple[FileInfo, Group]]:
    for group in groups_of(shard.files, kind):
        yield from ((file, group) for file in group.media if wanted is None or file.uri in wanted)


def _describe_file(
    file: FileInfo,
    group: Group,
    max_bytes: int,
    caption_key: str | None,
    neighbours: _Neighbours,
    *,
    is_reread: bool,
) -> Record:
    """Build the record of an image or video file, with its caption and metadata but without its bytes.

    The record gets the reason `source_changed` if the file, its caption file or its `.json` has changed since
    the listing. That check is skipped if `is_reread`, because a stage that reads a record again has stored
    its caption, and compares the content itself.
    """
    sidecar = group.sidecar_of(file)
    try:
        record = _record(file, group, max_bytes, neighbours)
        record = _with_sidecar(record, sidecar, caption_key) if sidecar and not record.reason else record
    except UserError as error:
        if not is_missing_file(error):
            raise
        return Record(file.uri, group=folder_of(file)) if is_reread else make_changed_record(Record, file.uri)
    if is_reread or record.reason:
        return record
    files = filter(None, (file, group.caption_of(file), sidecar))
    is_resized = any(has_changed(one, compare_time=False) for one in files)
    return make_changed_record(Record, file.uri) if is_resized else record


def _record(file: FileInfo, group: Group, max_bytes: int, neighbours: _Neighbours) -> Record:
    facts, folder = facts_of(file), folder_of(file)
    if "reason" in facts:
        return Record(file.uri, group=folder, reason=facts["reason"], detail=facts["detail"])
    if file.bytes > max_bytes:
        detail = f"{file.bytes} bytes, the limit is {max_bytes}"
        return Record(file.uri, group=folder, reason="too_many_bytes", detail=detail)
    caption, problem = facts.get("caption"), facts.get("caption_problem")
    metadata = canonical(json.loads(facts.get("columns", "{}")) | json.loads(facts.get("metadata") or "{}"))
    record = Record(file.uri, None, caption, problem, group=folder, metadata=metadata)
    if caption or problem or (own := group.caption_of(file)) is None:
        return record
    if len(group.endings) > 1:
        sharing = {split(other.uri)[1] for other in group.media if group.caption_of(other) == own}
        record = replace(record, detail=f"shares the caption {own.uri}" if len(sharing) > 1 else None)
    return _with_caption(record, own, neighbours)


def _with_sidecar(record: Record, file: FileInfo, caption_key: str | None) -> Record:
    """Add the metadata from an image's `.json` sidecar to its record, and possibly the sidecar's caption.

    An existing caption takes precedence over the sidecar's, unless `caption_key` is set. The caption in
    yt-dlp's `.info.json` is the video's title.
    """
    is_info = split(file.uri)[0] != split(record.source)[0]
    parse, limit = (parse_info, MAX_INFO_BYTES) if is_info else (parse_sidecar, MAX_CAPTION_BYTES)
    try:
        values = parse(read_file(file, limit + 1))
    except DamagedZipError:
        values = parse(None)
    usual = ("title",) if is_info else (DESCRIPTION,) if TAKEN in values else _CAPTION_KEYS
    key = next((one for one in usual if one in values), None) if caption_key is None else caption_key
    has_caption = bool(record.caption or record.caption_problem)
    if key in values and (caption_key or not has_caption):
        caption, problem = json_caption(values.pop(key))
        record = replace(record, caption=caption, caption_problem=problem) if caption or problem else record
    elif UNREADABLE in values and caption_key and not has_caption:
        record = replace(record, caption_problem="caption_invalid")
    return replace(record, metadata=canonical(json.loads(record.metadata or "{}") | values))


def _join_captions(shard: Shard, folder: str) -> bytes:
    def read_all() -> Iterator[bytes]:
        for file in shard.files:
            if split(file.uri)[1] in CAPTIONS and folder_of(file) == folder:
                with suppress(DamagedZipError, UserError):  # Its own record reports that.
                    yield read_file(file, MAX_CAPTION_BYTES)

    return join_captions(read_all())


def _with_caption(record: Record, file: FileInfo, neighbours: _Neighbours) -> Record:
    try:
        # One byte over the limit is enough to detect a file that is too long.
        data = read_file(file, MAX_CAPTION_BYTES + 1)
    except DamagedZipError:
        return replace(record, caption_problem="caption_invalid")
    if data.startswith(POINTER) and not name_in_archive(file):
        raise pointer_error(file.uri)
    text, problem = decode_caption(data, partial(neighbours, folder_of(file)))
    if text is None:
        return replace(record, caption_problem=problem)
    if holds_boxes(text):
        return record
    first, *others = captions_in(text, is_kohya(folder_of(file)))
    if others:
        record = replace(
            record, metadata=canonical(json.loads(record.metadata or "{}") | {OTHER_CAPTIONS: others})
        )
    return replace(record, caption=first)
