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
from nextscale.infra.files.git_lfs import POINTER, pointer_error
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES, UNREADABLE, Record, canonical, json_caption
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.layouts.caption_files import decode_caption, holds_boxes, join_captions
from nextscale.jobs.ingest.sources.layouts.folder_listing import recognise
from nextscale.jobs.ingest.sources.layouts.groups import Group, folder_of, groups_of
from nextscale.jobs.ingest.sources.layouts.kohya import captions_in, is_kohya
from nextscale.jobs.ingest.sources.layouts.lists import OTHER_CAPTIONS
from nextscale.jobs.ingest.sources.layouts.sidecars import MAX_INFO_BYTES, parse_info, parse_sidecar
from nextscale.jobs.ingest.sources.layouts.takeout import DESCRIPTION, TAKEN
from nextscale.jobs.ingest.sources.layouts.zips import DamagedZipError, name_in_archive, read_file
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import CAPTIONS, PICTURES, VIDEOS, split
from nextscale.jobs.ingest.sources.settings import FolderSource, VideoFolderSource
from nextscale.jobs.ingest.sources.shards import Shard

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


def read_drafts(source: FolderSource, shard: Shard, _max_bytes: int) -> Iterator[Draft]:
    """Yield a draft for each image or video of a shard. Finishing it reads its caption file and its sidecar.

    Images that differ only in their extension and share a caption file are marked in `detail`. Curation keeps
    only the first of them that passes the filters.
    """
    neighbours = cache(partial(_join_captions, shard))
    for group in groups_of(shard.files, VIDEOS if isinstance(source, VideoFolderSource) else PICTURES):
        for file in group.media:
            record, facts = Record(file.uri, group=folder_of(file)), facts_of(file)
            if "reason" in facts:
                yield Draft(record).reject(facts["reason"], facts["detail"])
            else:
                finish = partial(_finish, file, group, source.caption_key, neighbours)
                files = (*group.media, *group.captions, *group.sidecars)
                yield Draft(record, (file,), finish=finish, files=files)


def _finish(file: FileInfo, group: Group, caption_key: str | None, neighbours: _Neighbours) -> Draft:
    """Build the draft of an image or video with its caption and metadata.

    Raises:
        UserError: the caption file is a Git LFS pointer.
    """
    facts = facts_of(file)
    caption, problem = facts.get("caption"), facts.get("caption_problem")
    metadata = canonical(json.loads(facts.get("columns", "{}")) | json.loads(facts.get("metadata") or "{}"))
    record = Record(file.uri, None, caption, problem, group=folder_of(file), metadata=metadata)
    if not (caption or problem) and (own := group.caption_of(file)):
        sharing = {split(other.uri)[1] for other in group.media if group.caption_of(other) == own}
        record = record.with_fields(detail=f"shares the caption {own.uri}" if len(sharing) > 1 else None)
        record = _with_caption(record, own, neighbours)
    sidecar = group.sidecar_of(file)
    return Draft(_with_sidecar(record, sidecar, caption_key) if sidecar else record, (file,))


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
