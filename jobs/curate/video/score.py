"""The stage video/scored: split videos into clips, and measure the middle frame of each clip.

This is the only measuring stage with thresholds, which apply to the scores that the source itself gives
(paper 5.4). They are applied before a video is downloaded or opened, because that takes thousands of times
longer than reading a row of a list. Changing such a threshold measures the drop again.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any, Final

import cv2
import pyarrow as pa
from PIL import Image

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.document import sample_id
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.images import DecodeError
from nextscale.jobs.common.media.videos import Frame, Video
from nextscale.jobs.curate.catalogue import kept_rows, quantiles
from nextscale.jobs.curate.pictures import measures as pictures
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.stages import Measures, Row, measure
from nextscale.jobs.curate.video.candidates import CANDIDATES
from nextscale.jobs.curate.video.clips import Clip, Fetch, box_of, clips_of_spans, open_video, split
from nextscale.jobs.curate.video.copies import SIGNATURE
from nextscale.jobs.curate.video.originals import CROP, FRAME_SIZE, content_of, fetching
from nextscale.jobs.curate.video.rules import SOURCE_RULES
from nextscale.jobs.curate.video.settings import SourceScores, VideoScoreSettings
from nextscale.jobs.curate.video.show import show_clips
from nextscale.jobs.ingest.sources import SpannedVideo, VideoRecord
from nextscale.jobs.ingest.sources.shards import Shard

FAMILY: Final = "video"

SCHEMA = pa.schema(
    [
        *(field for field in pictures.SCORES_SCHEMA if field.name != "format"),
        ("start", pa.float64()),  # in seconds, like `end`
        ("end", pa.float64()),
        ("fps", pa.float64()),  # 0 if the file does not state it
        ("aesthetic", pa.float64()),  # the heuristic score, 0 to 10
        ("rated", pa.bool_()),  # whether the source gives scores
    ]
)
"""The schema of the clip measures: a row per clip, and a row for each video without clips.

The image measures are taken from the clip's middle frame.
"""

CROPPED_SCHEMA = SCHEMA.append(pa.field(CROP, pa.list_(pa.int32())))
"""The schema of the clip measures with `crop_bars`. Sizes and measures describe the cropped frames."""

OPTIONAL = (
    pa.field(CANDIDATES, pa.list_(pa.float64())),
    pa.field(SIGNATURE, pa.large_binary()),
    pa.field(FRAME_SIZE, pa.list_(pa.int32())),
)
"""The columns that synthetic scenes and older outputs lack. A drop's signatures may exceed 2 GB."""

HIDDEN = (*pictures.HIDDEN, SIGNATURE)
"""The columns that are stored only in the per-shard tables."""

_RECORD_FIELDS = (
    "source",
    "reason",
    "detail",
    "caption",
    "caption_problem",
    "truth",
    "metadata",
    "start",
    "end",
)


def run(spec: JobSpec[VideoScoreSettings], report: Reporter) -> Manifest:
    """Split the drop's videos into clips, measure each clip's middle frame, and publish the catalogue."""
    catalogue, files = measure(spec, report, measures(spec.settings), "clips")
    show_clips(Output(spec.output), report, catalogue, spec.output)
    kept = kept_rows(catalogue)
    seconds = [
        end - start for start, end in zip(kept["start"].to_pylist(), kept["end"].to_pylist(), strict=True)
    ]
    figures = {name: quantiles(kept[name]) for name in ("width", "height", "fps", "aesthetic", "sharpness")}
    return commit(
        spec, files, count_rows(catalogue), {"seconds": round(sum(seconds), 3), "quantiles": figures}
    )


def measures(settings: VideoScoreSettings) -> Measures[VideoRecord]:
    """Bundle the functions with which a stage reads videos, splits them into clips and measures the clips."""
    fetch = fetching(settings.source, settings.max_bytes)
    clips = partial(clips_of, limits=settings.source_scores, fetch=fetch, crop_bars=settings.crop_bars)
    schema = CROPPED_SCHEMA if settings.crop_bars else SCHEMA
    return Measures(
        VideoRecord, settings.source, settings.max_bytes, score_row, schema, HIDDEN, clips, OPTIONAL
    )


def clips_of(
    video: VideoRecord, limits: SourceScores, fetch: Fetch, crop_bars: bool = False
) -> Iterator[VideoRecord]:
    """Yield a video's clips, downloading the video if necessary, or one record with a rejection reason.

    The source's own scores are checked first, so a video that fails them is never downloaded. If the
    source lists spans of the video, only these are split into clips.
    """
    if isinstance(video, SpannedVideo):
        yield from clips_of_spans(video, partial(clips_of, limits=limits, fetch=fetch, crop_bars=crop_bars))
        return
    verdict = judge_source_scores(video, limits) if video.reason is None else None
    if verdict is not None:
        video = replace(video, reason=verdict[0], detail=verdict[1])
    elif video.reason is None and video.video is None:
        video = fetch(video)
    if video.reason is None:
        yield from split(video, crop_bars)
    else:
        yield video


def judge_source_scores(record: VideoRecord, limits: SourceScores) -> tuple[str, str] | None:
    """Return the reason and detail if a record fails the limits on its source's scores, otherwise None."""
    scores = source_scores(record)
    rules = [rule for rule in SOURCE_RULES if rule.measure in scores]
    if not rules:
        return None
    (reason,), (detail,) = judge(pa.Table.from_pylist([scores]), rules, limits)
    return (reason, detail or "") if reason else None


def source_scores(record: VideoRecord) -> dict[str, float]:
    """Read the aesthetic, clarity and motion scores in a record's metadata. Non-numbers become NaN."""
    known = json.loads(record.metadata or "{}")
    names = (str(rule.measure) for rule in SOURCE_RULES)
    return {
        name: known[name] if isinstance(known[name], int | float) else float("nan")
        for name in names
        if name in known
    }


def score_row(clip: VideoRecord, shard: Shard) -> Row:
    """Decode and measure a clip's middle frame, and return the clip's row in `SCHEMA`.

    The row of an unusable clip has a reason and no scores.
    """
    cv2.setNumThreads(1)  # The other cores belong to other workers.
    row: dict[str, Any] = {name: getattr(clip, name) for name in _RECORD_FIELDS}
    row |= {"shard": shard.name, "sample_id": sample_id(FAMILY, [clip.source.encode()])}
    if clip.reason is not None:
        return row
    try:
        with open_video(clip) as video:
            frame = _middle(video, clip)
            known: Row = {"width": video.width, "height": video.height, "fps": video.fps, CROP: box_of(clip)}
    except DecodeError as error:
        return row | {"reason": error.reason, "detail": error.detail}
    if frame is None:
        return row | {"reason": "no_frames", "detail": "none can be decoded on its own"}
    # The id depends on the content only, not on the video's name or location.
    content = [(clip.caption or "").encode(), frame.pixels_hw3.tobytes(), f"{clip.start}-{clip.end}".encode()]
    picture = Image.fromarray(frame.pixels_hw3)
    found = pictures.measure(picture)
    size, sha256 = content_of(clip)
    known |= {"bytes": size, "sha256": sha256, "aesthetic": pictures.measured_score(picture, found)}
    known |= {"sample_id": sample_id(FAMILY, content), "rated": bool(source_scores(clip))}
    if isinstance(clip, Clip):
        known |= {CANDIDATES: clip.candidates, SIGNATURE: clip.signature, FRAME_SIZE: clip.size}
    return row | known | found


def _middle(video: Video, clip: VideoRecord) -> Frame | None:
    """Decode the middle frame of a clip, or its first frame if nothing decodes from the middle onwards."""
    assert clip.end is not None, f"{clip.source} has no end"
    middle = (clip.start + clip.end) / 2
    return next((frame for start in (middle, clip.start) for frame in video.frames(start, clip.end)), None)
