"""Supply the code that shared stages and commands need for the family `video`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from nextscale.jobs.curate.behaviour import Behaviour, Documents
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.curate.originals import ShardRows


class VideoBehaviour(Behaviour):
    """The behaviour of video clips."""

    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Yield the document of each unchanged clip, unless a frame shows a forgotten image."""
        from nextscale.jobs.curate.video.restore import build_clips

        return build_clips(batch, source, forgotten)

    def count_images(self, curation: Mapping[str, Any], max_frames: int) -> int:
        """Return the largest number of frames that both the level and the curation allow."""
        return min(max_frames, int(curation["video"].max_frames))


BEHAVIOUR = VideoBehaviour()
