"""Tell the files that hold a listing's records from the files that accompany them, and remove some.

In a folder, each image or video is a record, and captions accompany it. In any other source, the records of a
shard are in one table or tar, and the images that its rows name accompany it.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.layouts.groups import groups_of
from nextscale.jobs.ingest.sources.listings.entries import is_lost_row
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import PICTURES, VIDEOS, is_page
from nextscale.jobs.ingest.sources.readers import folder, pairs, videos
from nextscale.jobs.ingest.sources.settings import (
    FolderSource,
    PageFolderSource,
    PairsSource,
    VideoFolderSource,
)
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, FileType, file_type
from nextscale.jobs.ingest.sources.survey.setting import Setting

_MEDIA_ENDINGS = PICTURES | VIDEOS


def list_record_files(setting: Setting, listing: Listing) -> Iterator[FileInfo]:
    """Yield the images, videos or pages of a folder, the outputs of pairs, or each shard's table or tar."""
    source = setting.source
    for shard in listing:
        if isinstance(source, FolderSource):
            yield from (file for file in shard.files if _may_be_medium(file))
        elif isinstance(source, PairsSource):
            files = (pairs.find_output(source, edit) for edit in pairs.group_files(source, shard))
            yield from (file for file in files if not is_lost_row(file))
        elif isinstance(source, PageFolderSource):
            yield from (file for file in shard.files if is_page(file.uri))
        else:
            yield _find_table(shard)


def keep_records(setting: Setting, listing: Listing, reasons: dict[str, str]) -> None:
    """Remove the files of records that are among `reasons` from a listing, and number its shards again.

    The files that accompany only removed files are added to `reasons`, which is keyed by location.
    """
    source = setting.source
    before = [file for shard in listing for file in shard.files]
    if isinstance(source, FolderSource):
        is_video = isinstance(source, VideoFolderSource)
        groups = list(groups_of(before, VIDEOS if is_video else PICTURES))
        kept = [replace(one, media=[file for file in one.media if file.uri not in reasons]) for one in groups]
        full = videos.FULL if is_video else math.inf
        found = folder.cut_into_shards(source, (one for one in kept if one.media), full)
        shards = [replace(shard, records=0) for shard in found] if is_video else found
    elif isinstance(source, PairsSource):
        edits = (edit for shard in listing for edit in pairs.group_files(source, shard))
        left = [edit for edit in edits if pairs.find_output(source, edit).uri not in reasons]
        shards = pairs.cut_into_shards(source, left)
    else:
        chosen = (shard for shard in listing if _find_table(shard).uri not in reasons)
        shards = [replace(shard, name=f"{number:06d}") for number, shard in enumerate(chosen)]
    held = {file.uri for shard in shards for file in shard.files}
    for file in before:
        if file.uri not in held:
            reasons.setdefault(file.uri, "belongs to a file that is left out")
    listing[:] = shards


def _may_be_medium(file: FileInfo) -> bool:
    """Return whether a folder's listed file can be an image or a video, which may have any extension."""
    is_named = file.uri.rpartition(".")[2].lower() in _MEDIA_ENDINGS  # This is a shortcut for speed.
    return is_named or (file_type(file.uri) in (*MEDIA, FileType.OTHER) and not is_lost_row(file))


def _find_table(shard: Shard) -> FileInfo:
    """Return the file with a shard's rows. UniWorld's shards start with an index of such files."""
    return shard.files[shard.files[0].uri.endswith("/data.txt") and shard.files[1:] != ()]
