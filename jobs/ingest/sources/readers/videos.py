"""Read videos with their captions from a folder or from WebDataset tars.

Videos and captions are found in the same way as images (see `folder` and `webdataset`). A record holds the
location of its video if that is a plain file, and its bytes if it is in a tar or zip file. Shards have no
record count, because a video's number of clips is unknown until it is read.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import Record, Span, SpannedVideo, VideoRecord
from nextscale.jobs.ingest.sources.layouts.zips import name_in_archive, with_content
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.names import VIDEOS
from nextscale.jobs.ingest.sources.readers import folder, webdataset
from nextscale.jobs.ingest.sources.settings import VideoFolderSource, VideoWebDatasetSource
from nextscale.jobs.ingest.sources.shards import Shard

WANTED = "videos"

FULL = 100_000_000
"""The size in bytes at which a shard of a video folder is closed, to spread long videos over all cores."""

AnyFiles = VideoFolderSource | VideoWebDatasetSource


def list_shards(source: AnyFiles, files: Sequence[FileInfo]) -> list[Shard]:
    """Split a folder into shards of up to about `shard_records` videos, or return one shard per tar.

    A folder's shards have fewer videos if those are large.
    """
    if isinstance(source, VideoWebDatasetSource):
        return webdataset.list_shards(source, files)
    listing = folder.list_shards(source, files, VIDEOS, FULL)
    listing[:] = [replace(shard, records=0) for shard in listing]
    return listing


def read(
    source: AnyFiles, shard: Shard, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[VideoRecord]:
    """Yield the video records of a shard, restricted to `wanted` if that is given."""
    if isinstance(source, VideoWebDatasetSource):
        for record in webdataset.read(source, shard, max_bytes, wanted):
            yield _of_video(record, record.image)
    else:
        zipped = {file.uri: file for file in shard.files if name_in_archive(file)}
        spans = {file.uri: facts_of(file).get("spans", []) for file in shard.files}
        for record in folder.describe(shard, max_bytes, wanted, VIDEOS, source.caption_key):
            if record.source in zipped:
                record = with_content(record, zipped[record.source])
            video = _of_video(record, record.image if record.source in zipped else record.source)
            yield (
                _with_spans(video, spans[video.source]) if spans[video.source] and not video.reason else video
            )


def _with_spans(video: VideoRecord, spans: Sequence[dict[str, Any]]) -> SpannedVideo:
    """Attach the spans that a list gives for a video. The video is shown with the caption of the first."""
    own = tuple(Span(**span) for span in spans)
    return SpannedVideo(**{**vars(video), "caption": own[0].caption}, spans=own)


def _of_video(record: Record, video: bytes | str | None) -> VideoRecord:
    reason, detail = record.reason, record.detail if record.reason else None
    if reason == "no_image":
        reason, detail = "no_file", (detail or "").replace("no image", "no video")
    return VideoRecord(
        record.source,
        None if reason else video,
        caption=record.caption,
        caption_problem=record.caption_problem,
        group=record.group,
        reason=reason,
        detail=detail,
        metadata=record.metadata,
    )
