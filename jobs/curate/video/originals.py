"""Re-read the clips of finished stages, and download videos for which the source has only a URL."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import find_cache_folder
from nextscale.infra.files.checksums import checksum
from nextscale.jobs.curate.originals import Row, ShardRows, match
from nextscale.jobs.curate.video.candidates import CANDIDATES
from nextscale.jobs.curate.video.clips import Fetch, cropped, read_clips, resized
from nextscale.jobs.ingest.fetch.videos import fetch_video, list_unchecked_prefixes
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.jobs.ingest.sources.listings.changed_files import is_missing_file
from nextscale.jobs.ingest.sources.settings import Source

UNAVAILABLE = "unavailable"

CROP = "crop"
"""The column with the box inside a clip's black bars, or null. Catalogues have it only with `crop_bars`."""

FRAME_SIZE = "frame_size"
"""The column with a clip's uncropped size. It is null unless the clip's video has changed its shape."""


def read_again(
    part: ShardRows,
    source: Source,
    max_bytes: int,
    *,
    skip_changed: bool = False,
    downloads: bool = True,
    is_done: Callable[[Row, VideoRecord], bool] = lambda _row, _clip: False,
) -> Iterator[tuple[Row, VideoRecord]]:
    """Re-read a unit's clips from the source, and yield each row with its clip, in shard order.

    Each clip is cropped as its row specifies. A clip gets the reason `unavailable` if its downloaded video is
    no longer in the cache and cannot be downloaded again, or `downloads` is off. See `match` for
    `skip_changed`. If `is_done` says that a clip will not be decoded, its file is not read to verify it.

    Raises:
        UserError: the source no longer matches the catalogue, or a site refuses to answer at the moment.
    """

    def same(row: Row, clip: VideoRecord) -> bool:
        try:
            return clip.reason is None and content_of(clip)[1] == row["sha256"]
        except (UserError, OSError) as error:
            if not is_missing_file(error):
                raise
            return False

    def same_if_ours(row: Row, clip: VideoRecord) -> bool:
        return clip.url is not None or (not clip.reason and is_done(row, clip)) or same(row, clip)

    clips = read_clips(source, part.shard, max_bytes, part.sources, fetching(source, max_bytes, downloads))
    for row, clip in match(part, clips, same_if_ours, "video", skip_changed=skip_changed):
        if clip.reason == "not_fetched":
            raise UserError(
                f"this video cannot be fetched now: {clip.detail}", clip.source, "Run again later"
            )
        if clip.url is None or same(row, clip):
            yield row, cropped(resized(clip, row.get(FRAME_SIZE)), row.get(CROP))
        else:
            yield row, replace(clip, video=None, reason=UNAVAILABLE)


def rows_of(clips: pa.Table, columns: Sequence[str]) -> list[Row]:
    """Convert the given columns of a clip catalogue to a list of dicts, with any crop box and candidates.

    `read_again` takes these rows to re-read the clips from the source.
    """
    rows: list[Row] = clips.select(
        [*columns, *sorted({CROP, CANDIDATES, FRAME_SIZE}.intersection(clips.column_names))]
    ).to_pylist()
    return rows


def content_of(clip: VideoRecord) -> tuple[int, str]:
    """Return the size in bytes and the checksum of a clip's video file.

    For a file in an object store, the object's version stands in for the checksum.
    """
    if isinstance(clip.video, bytes):
        return len(clip.video), hashlib.sha256(clip.video).hexdigest()
    assert clip.video is not None, f"{clip.source} has no video"
    file = storage.file_info(clip.video)
    return file.bytes, file.version if storage.is_remote(clip.video) else checksum(Path(clip.video))


def fetching(source: Source, max_bytes: int, downloads: bool = True) -> Fetch:
    """Return a function that downloads videos into the user's cache, where later stages find them again."""
    folder, unchecked = find_cache_folder() / "videos", list_unchecked_prefixes(source)
    return partial(fetch_video, folder=folder, max_bytes=max_bytes, downloads=downloads, unchecked=unchecked)
