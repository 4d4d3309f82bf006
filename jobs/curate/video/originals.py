"""Read the clips of finished stages again, and fetch videos that a source only has a URL for."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import pyarrow as pa

from nextscale.infra import storage
from nextscale.infra.checksums import checksum
from nextscale.infra.errors import UserError
from nextscale.jobs.curate.originals import Row, ShardRows, match
from nextscale.jobs.curate.video.clips import Fetch, cropped, read_clips
from nextscale.jobs.fetch.videos import fetch_video
from nextscale.jobs.sources import VideoRecord
from nextscale.jobs.sources.changed_files import is_missing_file
from nextscale.jobs.sources.settings import Source

UNAVAILABLE = "unavailable"

CROP = "crop"
"""A column that catalogues have only with `crop_bars`: the box inside a clip's bars, or null."""


def read_again(
    part: ShardRows, source: Source, max_bytes: int, *, skip_changed: bool = False
) -> Iterator[tuple[Row, VideoRecord]]:
    """Yield each row of a part with its clip, one at a time, in the order of the shard.

    A clip has the reason `unavailable` if its video was fetched, is no longer in the cache, and cannot be had
    again. It is cropped as its row says. See `match` for `skip_changed`.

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
        return clip.url is not None or same(row, clip)

    clips = read_clips(source, part.shard, max_bytes, part.sources, fetching(max_bytes))
    for row, clip in match(part, clips, same_if_ours, "video", skip_changed=skip_changed):
        if clip.reason == "not_fetched":
            raise UserError(
                f"this video cannot be fetched now: {clip.detail}", clip.source, "Run again later"
            )
        if clip.url is None or same(row, clip):
            yield row, cropped(clip, row.get(CROP))
        else:
            yield row, replace(clip, video=None, reason=UNAVAILABLE)


def rows_of(clips: pa.Table, columns: Sequence[str]) -> list[Row]:
    """Rows for `read_again`: some columns of a catalogue, and the boxes of its clips if it has any."""
    rows: list[Row] = clips.select([*columns, *{CROP}.intersection(clips.column_names)]).to_pylist()
    return rows


def content_of(clip: VideoRecord) -> tuple[int, str]:
    """The size of a clip's video, and its checksum; in an object store, its version instead."""
    if isinstance(clip.video, bytes):
        return len(clip.video), hashlib.sha256(clip.video).hexdigest()
    assert clip.video is not None, f"{clip.source} has no video"
    file = storage.file_info(clip.video)
    return file.bytes, file.version if storage.is_remote(clip.video) else checksum(Path(clip.video))


def fetching(max_bytes: int) -> Fetch:
    """Fetches videos into this user's cache, where later stages find them again."""
    caches = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return partial(fetch_video, folder=caches / "nextscale" / "videos", max_bytes=max_bytes)
