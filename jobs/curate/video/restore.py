"""Build the documents of the clips that a correction keeps against a filter."""

from __future__ import annotations

import sys
from collections.abc import Iterator

from nextscale.infra.outputs.document import Document
from nextscale.infra.words import normalise
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.curate.behaviour import ANY_SIZE
from nextscale.jobs.curate.forgotten import ForgottenImages, read_signatures
from nextscale.jobs.curate.originals import ShardRows
from nextscale.jobs.curate.pictures.measures import score_row
from nextscale.jobs.curate.video.clips import open_video
from nextscale.jobs.curate.video.documents import Still, interleave
from nextscale.jobs.curate.video.originals import read_again
from nextscale.jobs.ingest.sources import Record
from nextscale.jobs.ingest.sources.settings import Source, VideoTableSource, part_of

_FRAMES = 4
"""The number of evenly spaced frames in the document of a clip for which no stage has chosen frames."""


def build_clips(part: ShardRows, source: Source, forgotten: str | None) -> Iterator[tuple[Document, Media]]:
    """Yield the documents of clips, with the source's caption, unless a frame shows a forgotten image."""
    refused = ForgottenImages(read_signatures(forgotten)) if forgotten else None
    is_table = isinstance(part_of(source, part.shard.part), VideoTableSource)
    for row, clip in read_again(part, source, ANY_SIZE, skip_changed=True):
        if clip.reason is not None:
            continue
        with open_video(clip) as video:
            if len(row.get("frames") or ()) > 1:
                frames = video.frames(clip.start, only=row["frames"])
            else:
                frames = video.frames(row["start"], row["end"], _FRAMES / (row["end"] - row["start"]))
            stills = [Still.of(frame) for frame in frames]
        measures = (score_row(Record("", one.image), "", sys.maxsize, sys.maxsize) for one in stills)
        if len(stills) > 1 and not (refused and any(map(refused.has, measures))):
            texts = [normalise(row["caption"] or "") or None, *[None] * (len(stills) - 1)]
            yield interleave(row, stills, texts, row["sha256"] if is_table else None)
