"""Estimate the number of clips in a source of videos, from some videos' durations and their first seconds.

Decoding whole videos would take minutes. The cuts in the first seconds only tell edited footage, with a shot
every few seconds, from long takes.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from statistics import mean

from nextscale.jobs.common.media.images import DecodeError
from nextscale.jobs.curate.video.clips import MAX_SECONDS, open_video
from nextscale.jobs.curate.video.cuts import SHORT_SIDE, find_scenes
from nextscale.jobs.curate.video.score import judge_source_scores, measures
from nextscale.jobs.curate.video.settings import VideoFilters, VideoScoreSettings
from nextscale.jobs.ingest.sources import SpannedVideo, VideoRecord, names
from nextscale.jobs.ingest.sources.settings import VideoFolderSource, part_of
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.plan.estimate.sources import Survey, sample_records

_VIDEOS, _SPANS = 8, 4
"""The number of videos that are opened, and the most spans of each if the source lists spans."""

_SEARCHED_SECONDS = 3.0
"""The length of the start of a video in which cuts are searched for."""

_MAX_MEGAPIXELS, _MEGAPIXELS_PER_FRAME = 330, 0.4
"""The pixels that the search may decode in about a second, and its further cost per frame, in pixels."""


@dataclass(frozen=True)
class _Footage:
    """A sampled video, or one of its spans."""

    seconds: float
    side: float
    megapixels: float
    """The pixels that curation measures in full."""
    weight: float
    """The number of the video's spans for which this one stands."""
    shots: float | None
    """The estimated number of shots, or None if no cuts were searched for."""

    def count_clips(self, shots: float, filters: VideoFilters | None = None) -> float:
        """Count the clips if the footage has `shots` equal shots, and apply `filters` if there are any."""
        parts = math.ceil(self.seconds / shots / MAX_SECONDS) or 1
        is_kept = not filters or (
            self.seconds / shots / parts >= filters.min_seconds and self.side >= filters.min_side
        )
        return self.weight * shots * parts * is_kept


def sample_videos(
    found: Survey, settings: VideoScoreSettings, filters: VideoFilters
) -> tuple[Records, dict[str, float]]:
    """Return the number and size of a source's videos, and the keep rates of splitting and filtering them."""
    videos = [one for one, _ in sample_records(measures(settings).read, found.shards, _VIDEOS)]
    if not (footage := list(_inspect_videos(videos, settings))):
        return found.records, {}
    searched = [one for one in footage if one.shots]

    def count(limits: VideoFilters | None) -> float:
        """Count the sample's clips. Cuts change all videos' clips by the same factor as the searched ones."""
        uncut = sum(one.count_clips(1, limits) for one in searched)
        factor = sum(one.count_clips(one.shots or 1, limits) for one in searched) / uncut if uncut else 1
        return max(0.5, factor * sum(one.count_clips(1, limits) for one in footage))

    records = found.records.times(_count_videos(found, settings) / (found.records.count or 1))
    megapixels = sum(one.weight * one.megapixels for one in footage) / len(videos)
    kept = count(filters) / count(None) * filters.max_looks_rank * filters.max_clarity_rank
    return records.model_copy(update={"megapixels": megapixels}), {
        "curate.video.score": count(None) / len(videos),
        "curate.video.filter": kept,
    }


def _count_videos(found: Survey, settings: VideoScoreSettings) -> float:
    """Count the video files of folders. The survey extrapolates from bytes, which suits only archives."""
    parts = {shard.part for shard in found.shards}
    if not all(isinstance(part_of(settings.source, part), VideoFolderSource) for part in parts):
        return found.records.count
    shards = found.shards[:: math.ceil(len(found.shards) / 1000)]
    files = mean(sum(names.split(file.uri)[1] in names.VIDEOS for file in shard.files) for shard in shards)
    return files * len(found.shards) or found.records.count


def _inspect_videos(videos: list[VideoRecord], settings: VideoScoreSettings) -> Iterator[_Footage]:
    """Yield the usable footage of videos, and search it for cuts until the pixel budget is spent."""
    budget: float = _MAX_MEGAPIXELS
    for whole in (one for one in videos if one.reason is None):
        spans = whole.split_spans() if isinstance(whole, SpannedVideo) else [whole]
        for span in spans[:_SPANS]:
            weight = len(spans) / len(spans[:_SPANS])
            if judge_source_scores(span, settings.source_scores):
                continue
            if span.video is None:  # A plan downloads nothing.
                seconds = span.end - span.start if span.end else MAX_SECONDS
                yield _Footage(seconds, math.inf, Records(count=0).megapixels * seconds, weight, None)
                continue
            with suppress(DecodeError), open_video(span) as video:
                seconds = max(0, (span.end or video.seconds or span.start + MAX_SECONDS) - span.start)
                frame, window, shots = video.width * video.height / 1e6, min(seconds, _SEARCHED_SECONDS), None
                if 0 < (cost := (frame + _MEGAPIXELS_PER_FRAME) * video.fps * window) <= budget:
                    budget -= cost
                    scenes = find_scenes(video.frames(span.start, span.start + window, short_side=SHORT_SIDE))
                    shots = 1 + max(0, len(scenes) - 1) * seconds / window
                # The shipped rates come from synthetic scenes, whose few frames are all measured in full. In
                # real footage, curation measures about one frame per second in full.
                frames = seconds * (video.fps if span.truth else 1)
                yield _Footage(seconds, min(video.width, video.height), frame * frames, weight, shots)
