"""Read videos with their captions from a folder or from WebDataset tars.

Videos and captions are found in the same way as images (see `folder` and `webdataset`). A record holds the
location of its video if that is a plain file, and its bytes if it is in a tar or zip file. Shards have no
record count, because a video's number of clips is unknown until it is read.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import Span, SpannedVideo, VideoRecord
from nextscale.jobs.ingest.sources.drafts import Draft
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


def read_drafts(source: AnyFiles, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts of a shard's videos."""
    if isinstance(source, VideoWebDatasetSource):
        return map(_as_video, webdataset.read_drafts(source, shard, max_bytes))
    return map(_as_video, folder.read_drafts(source, shard, max_bytes))


def _as_video(draft: Draft) -> Draft:
    """Convert the draft of an image to that of a video, with the spans that a list gives for the video."""
    fields = {name: value for name, value in vars(draft.record).items() if name != "image"}
    fields["detail"] = fields["detail"] if fields["reason"] else None
    if fields["reason"] == "no_image":
        fields |= {"reason": "no_file", "detail": fields["detail"].replace("no image", "no video")}
    files = (one for one in draft.media if isinstance(one, FileInfo))
    if spans := tuple(Span(**one) for file in files for one in facts_of(file).get("spans", ())):
        fields |= {"caption": spans[0].caption, "spans": spans}
    record, finish = (SpannedVideo if spans else VideoRecord)(**fields), draft.finish
    return replace(draft, record=record, finish=(lambda: _as_video(finish())) if finish else None)
