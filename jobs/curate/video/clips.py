"""Split videos into clips, which are the records of this family: short stretches without a cut.

A clip is named after its video and its times, as in `trip.mp4#t=12.500-20.000`. It can therefore be read
again without searching for cuts.
"""

from __future__ import annotations

import io
import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import pairwise, takewhile

from nextscale.infra.files import storage
from nextscale.jobs.common.media.images import DecodeError
from nextscale.jobs.common.media.videos import Box, Size, Video
from nextscale.jobs.curate.video.black_bars import find_content
from nextscale.jobs.curate.video.cuts import find_scenes
from nextscale.jobs.curate.video.motion import SIDE
from nextscale.jobs.curate.video.recording import Recording
from nextscale.jobs.ingest.sources import SpannedVideo, VideoRecord
from nextscale.jobs.ingest.sources.places import CLIP_TIMES
from nextscale.jobs.ingest.sources.read import read_videos
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import Shard

MAX_SECONDS = 20.0
"""The maximum length of a clip in seconds. Longer scenes are split into equal parts."""

_NAME = re.compile(rf"(?P<video>.*){CLIP_TIMES}", re.DOTALL)

Fetch = Callable[[VideoRecord], VideoRecord]
"""A function that downloads a record's video from its URL. On failure, the returned record has a reason."""


@dataclass(frozen=True)
class Clip(VideoRecord):
    """A stretch of a video, with the results of splitting that video."""

    box: Box | None = None
    """The box to which the frames are cropped when the video is opened."""
    candidates: list[float] | None = None
    """The times of the frames that a document can show."""
    signature: bytes | None = None
    """The signature by which copies are found."""
    size: Size | None = None
    """The size of the uncropped frames, if the video has changed its shape before this clip."""


def read_clips(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str], fetch: Fetch
) -> Iterator[VideoRecord]:
    """Re-read the named clips of a shard in a fixed order, taking their times from their names.

    If a video can no longer be read, its clips get the video's reason.

    Args:
        source: the recipe's source.
        shard: the shard that contains the videos.
        max_bytes: the size limit of a video. The clips of a larger video get the reason `too_many_bytes`.
        wanted: the names of the clips.
        fetch: the function that downloads a video for which the source has only a URL.
    """
    clips = defaultdict[str, list[tuple[float, float]]](list)
    for match in map(_NAME.fullmatch, wanted):
        if match:
            clips[match["video"]].append((float(match["start"]), float(match["end"])))
    for video in read_videos(source, shard, max_bytes, frozenset(clips)):
        if video.reason is None and video.video is None:
            video = fetch(video)
        yield from (_clip(_span_around(video, *times), *times) for times in sorted(clips[video.source]))


def split(video: VideoRecord, crop_bars: bool = False) -> Iterator[VideoRecord]:
    """Split a video at its cuts, dissolves and changes of shape, and yield a record for each clip.

    A video without clips yields one record with the reason. A partly damaged video yields its clips and an
    extra record with the reason `damaged`. With `crop_bars`, each clip is cropped to the content inside its
    black bars.

    Raises:
        OSError: the file cannot be read at the moment.
    """
    limit = math.inf if video.end is None else video.end
    clips: list[VideoRecord] = []
    rest, damage = video, None
    try:
        while True:
            found, own_damage, reshaped = _split_until_reshaped(rest, limit, crop_bars)
            clips += found
            damage = damage or own_damage
            if reshaped is None:
                break
            # In a damaged video, a frame's size may depend on where decoding starts, so each round advances.
            start = reshaped[0] if rest is video else max(reshaped[0], round(rest.start + 0.001, 3))
            rest = resized(replace(video, start=start), reshaped[1])
    except DecodeError as error:
        yield replace(video, video=None, reason=error.reason, detail=error.detail)
        return
    yield from clips
    if not clips:
        yield replace(
            video, video=None, reason="no_frames", detail=damage or "the video ends before the clip starts"
        )
    elif damage is not None:
        yield replace(video, source=f"{video.source} damaged", video=None, reason="damaged", detail=damage)


def _split_until_reshaped(
    video: VideoRecord, limit: float, crop_bars: bool
) -> tuple[list[VideoRecord], str | None, tuple[float, Size] | None]:
    """Return the clips before a video changes its shape or reaches `limit`, with `damage` and `reshaped`."""
    recording, clips = Recording(), []
    # Crop the bars first: they never change, so they would make a cut look like a small change.
    usual = _find_content_box(video) if crop_bars else None
    with open_video(cropped(video, usual)) as opened:
        frames = takewhile(lambda _: not opened.reshaped, opened.frames(video.start, limit, short_side=SIDE))
        scenes = find_scenes(recording.watch(frames))
    limit = opened.reshaped[0] if opened.reshaped else limit
    for start, end in scenes:
        seconds = min(end, limit) - start
        parts = math.ceil(round(seconds / MAX_SECONDS, 6))
        times = [round(start + part * seconds / parts, 3) for part in range(parts + 1)]
        for span in pairwise(times):
            clip = _clip(video, *span)
            # A synthetic scene is sharp and unique, and its texts are written for evenly spaced frames.
            if not video.truth:
                found = {
                    "candidates": recording.choose_candidates(*span),
                    "signature": recording.cut_signature(*span),
                }
                clip = Clip(**{**vars(clip), **found})
            clips.append(cropped(clip, _find_content_box(clip, usual)) if crop_bars else clip)
    return clips, opened.damage, opened.reshaped


def clips_of_spans(
    video: SpannedVideo, clips_of: Callable[[VideoRecord], Iterator[VideoRecord]]
) -> Iterator[VideoRecord]:
    """Yield the clips that `clips_of` finds in each span of a video, with the span's caption.

    A rejected span is named after its times. If spans overlap and yield the same clip, the first keeps it.
    """
    names: set[str] = set()
    for number, span in enumerate(video.split_spans(), 1):
        for clip in clips_of(span):
            if clip.reason:
                times = f"#t={span.start:.3f}-{span.end or span.start:.3f}"
                clip = replace(clip, source=video.source + times + clip.source.removeprefix(video.source))
            if clip.source in names:
                reason, detail = (
                    clip.reason or "duplicate_key",
                    clip.detail or "an earlier span has this clip",
                )
                clip = replace(
                    clip, source=f"{clip.source} span {number}", video=None, reason=reason, detail=detail
                )
            names.add(clip.source)
            yield clip


def cropped(clip: VideoRecord, box: Box | None) -> VideoRecord:
    """Return a copy of a clip that is cropped to `box` when opened, or the clip itself if `box` is None."""
    return Clip(**{**vars(clip), "box": box}) if box else clip


def resized(clip: VideoRecord, size: Size | None) -> VideoRecord:
    """Return a copy of a clip that is decoded at `size` when opened, or the clip itself if `size` is None."""
    return Clip(**{**vars(clip), "size": size}) if size else clip


def box_of(clip: VideoRecord) -> Box | None:
    """Return the box to which a clip is cropped, or None if it is not cropped."""
    return clip.box if isinstance(clip, Clip) else None


def open_video(record: VideoRecord) -> Video:
    """Open a record's video for decoding, with the record's crop applied if it has one.

    Raises:
        DecodeError: the video cannot be decoded; see `Video`.
        OSError: the file cannot be read at the moment.
    """
    assert record.video is not None, f"{record.source} has no video"
    video = Video(
        io.BytesIO(record.video) if isinstance(record.video, bytes) else storage.open_input(record.video)
    )
    if isinstance(record, Clip) and record.size:
        video.resize(record.size)
    if box := box_of(record):
        video.crop(box)
    return video


def _find_content_box(clip: VideoRecord, usual: Box | None = None) -> Box | None:
    """Return the box inside the black bars of a clip or video, or None if it has no bars."""
    with open_video(clip) as video:
        # A recording that was never closed states no duration.
        end = clip.end or video.seconds or clip.start + MAX_SECONDS
        box = find_content(video, clip.start, end, usual)
        return None if box == (0, 0, video.width, video.height) else box


def _span_around(video: VideoRecord, start: float, end: float) -> VideoRecord:
    """Return the span of a video that a clip's middle lies in, or the video itself if it lists no spans."""
    if not isinstance(video, SpannedVideo):
        return video
    spans = video.split_spans()
    around = (span for span in spans if span.start <= (start + end) / 2 <= (span.end or math.inf))
    return next(around, spans[0])


def _clip(video: VideoRecord, start: float, end: float) -> VideoRecord:
    return replace(video, source=f"{video.source}#t={start:.3f}-{end:.3f}", start=start, end=end)
