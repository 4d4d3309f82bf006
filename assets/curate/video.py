"""This module declares the video curation stages and their checks.

The stages cut videos into clips, and choose the frames in which something changes. They then write documents
that interleave these frames with text.
"""

from __future__ import annotations

import json
import math
from collections import Counter

from nextscale.assets.checks import (
    ANSWERED,
    DECODABLE,
    DOCUMENTS,
    UNIQUE_IDS,
    Check,
    Published,
    Verdict,
    no_problems,
    thresholds_hold,
)
from nextscale.assets.curate.plugin_stages import score_assets
from nextscale.assets.curate.vlm_stages import vlm_asset_fields
from nextscale.assets.ingest.fetch import records_asset
from nextscale.assets.ingest.reader_corrections import (
    LIST_CORRECTION,
    MARK_CORRECTION,
    add_correction,
    add_tar_correction,
    reader_version_fields,
)
from nextscale.assets.job_asset import JobAsset, WrongResult, stage
from nextscale.infra.job import Resources
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.splits import REASONS, TEST
from nextscale.jobs.common.vlm.settings import SPEED_ONLY, Asked
from nextscale.jobs.curate.scores.settings import bounds_of
from nextscale.jobs.curate.video.rules import MOTION_RULES, RULES, SOURCE_RULES
from nextscale.jobs.curate.video.settings import (
    InterleaveSettings,
    RaftFlow,
    SelectSettings,
    TrackSettings,
    VideoFilterSettings,
    VideoScoreSettings,
)
from nextscale.jobs.ingest.sources.settings import VideoSource
from nextscale.jobs.recipe import Recipe

MANY = 20
"""The minimum number of clips in a drop for a check to warn if all of them are rejected.

Such a result suggests that the limits do not suit the source, or that its videos are missing.
"""

_CLIP_CORRECTION = (
    "fades are left out of clips, a video whose time stamps start late is not damaged, and captions are read "
    "from tables of spans, parallel lists and yt-dlp's files"
)
_FRAME_CORRECTION = WrongResult("the image filters and takedowns apply to every frame of a document")
_SHOT_CORRECTION = (
    "motion is not taken for a dissolve or a fade, wipes and slideshows are cut, documents get sharp frames "
    "that differ from each other, and trimmed copies are found"
)
_MOTION_CORRECTION = "tickers, subtitles and clocks are no motion, and RAFT is several times faster"
_RECORDING_CORRECTION = (
    "a video that changes its shape is not stretched, a long last frame is no damage, "
    f"{LIST_CORRECTION}, and {MARK_CORRECTION}"
)
_EDGE_CORRECTION = "frames that differ only at their very edge count as the same"
_TEST_CORRECTION = WrongResult("copies of test videos are left out").only_if(
    lambda manifest: REASONS[TEST] in manifest.counts.rejected
)
_TEXT_CORRECTION = "transition texts that say nothing or repeat an earlier text are left out"


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the video curation assets in order, or an empty list if the recipe has no video source."""
    source, curation = recipe.sources.video, recipe.curation.video
    if source is None:
        return []
    scorers = recipe._scores_of("video")
    scores = score_assets("video/scored", scorers, source, curation.max_bytes)
    scored = add_correction(reader_version_fields(source, "2", "3"), source, "4", _CLIP_CORRECTION)
    scored = {"version": "5", "corrections": scored.get("corrections", {}) | {"5": _SHOT_CORRECTION}}
    scored = add_correction(add_tar_correction(scored, source, "6"), source, "7", _RECORDING_CORRECTION)
    return [
        stage(
            "video/scored",
            "curate.video.score",
            (records_asset(recipe, "video"),),
            VideoScoreSettings(
                source=source,
                max_bytes=curation.max_bytes,
                source_scores=curation.source_scores,
                crop_bars=curation.crop_bars,
            ),
            "Every clip between two cuts, scored on its middle frame, unless its source rates it too low.",
            (SOURCE_SCORES,),
            records_from=(),  # One video can give any number of clips.
            **add_correction(scored, source, "8", _TEST_CORRECTION),
        ),
        *scores,
        stage(
            "video/filtered",
            "curate.video.filter",
            ("video/scored", *(one.key for one in scores)),
            VideoFilterSettings(
                filters=curation.filters,
                duplicates=curation.duplicates,
                classes=curation.classes,
                scores=bounds_of(scorers),
            ),
            "Clips that pass every threshold, deduplicated, with some classes downsampled.",
            (UNIQUE_IDS, thresholds_hold(RULES, "filters"), CLASS_SHARES),
            version="3",
            corrections={"3": "percentile ranks no longer count clips that are already rejected"},
            only_decides=True,
        ),
        *_frame_assets(recipe, source),
    ]


def _frame_assets(recipe: Recipe, source: VideoSource) -> list[JobAsset]:
    curation, flow = recipe.curation.video, recipe.curation.video.flow
    gpus: float | None = 0.0
    if isinstance(flow, RaftFlow):
        device = flow.device or recipe._inference.device
        gpus = {"auto": None, "cuda": flow.gpus_per_worker}.get(device or "cpu", 0.0)
    tracked = add_correction({"version": "2"}, source, "3", _FRAME_CORRECTION)
    tracked = {"version": "4", "corrections": tracked.get("corrections", {}) | {"4": _MOTION_CORRECTION}}
    written = vlm_asset_fields("2", recipe.vlm)
    if isinstance(recipe.vlm, Asked):
        written |= add_correction(written, source, "4", _TEXT_CORRECTION)
    return [
        stage(
            "video/tracked",
            "curate.video.track",
            ("video/filtered",),
            TrackSettings(source=source, max_bytes=curation.max_bytes, flow=flow),
            "The motion in each clip, from optical flow: camera motion and object motion.",
            (UNIQUE_IDS,),
            **add_correction(tracked, source, "5", _EDGE_CORRECTION),
            resources=Resources(gpus=gpus),
            thresholds={"flow": {"gpus_per_worker"}},
        ),
        stage(
            "video/selected",
            "curate.video.select",
            ("video/tracked",),
            SelectSettings(
                motion=curation.motion, max_frames=curation.max_frames, frame_filters=curation.frame_filters
            ),
            "Clips with more than camera motion, and the timestamps of their chosen frames.",
            (UNIQUE_IDS, thresholds_hold(MOTION_RULES[curation.motion.mode], "motion")),
            only_decides=True,
        ),
        stage(
            "video/interleaved",
            "curate.video.interleave",
            ("video/selected",),
            InterleaveSettings(
                source=source,
                max_bytes=curation.max_bytes,
                vlm=recipe.vlm,
                max_asked=curation.max_asked if isinstance(recipe.vlm, Asked) else None,
            ),
            "The curated documents: frames interleaved with text about the changes, as WebDataset tars.",
            (UNIQUE_IDS, SOMETHING_KEPT, ANSWERED, DOCUMENTS, FRAMES, DECODABLE),
            thresholds={"vlm": SPEED_ONLY},
            tokens="video",
            **written,
        ),
    ]


def _source_scores(output: Published) -> Verdict:
    """Check that the scores in each kept clip's source metadata meet the recipe's minimum values."""
    limits, rows = output.settings.source_scores, output.kept()
    problems = []
    for source, text in zip(rows["source"].to_pylist(), rows["metadata"].to_pylist(), strict=True):
        scores = json.loads(text or "{}")
        for rule in SOURCE_RULES:
            score, limit = scores.get(str(rule.measure), math.inf), getattr(limits, rule.setting)
            if limit is not None and not (isinstance(score, int | float) and score >= limit):
                problems.append(f"{source} was kept with {rule.measure} {score}, the limit is {limit:g}")
    return no_problems(
        problems, f"{len(rows)} clips pass the thresholds on the source's scores", kept=len(rows)
    )


def _class_shares(output: Published) -> Verdict:
    """Check that each class of clips keeps its configured fraction.

    A class's available clips are its kept clips, plus the clips that were rejected as `over_quota`.
    """
    classes, table = output.settings.classes, output.catalogue()
    found = Counter(
        (name, status)
        for name, status, reason in zip(
            *(table[c].to_pylist() for c in ("class", "status", "reason")), strict=True
        )
        if reason in (None, "over_quota")
    )
    problems = []
    for name, one in classes.items():
        kept = found[name, "kept"]
        available = kept + found[name, "rejected"]
        if kept != math.ceil(available * one.keep):
            problems.append(f"{kept} of {available} clips of class {name!r} were kept, not {one.keep:.0%}")
    return no_problems(problems, f"{len(classes)} classes have their shares", classes=len(classes))


def _something_kept(output: Published) -> Verdict:
    """Check that at least one clip of the drop passed all stages.

    A drop with fewer than `MANY` clips always passes: the last drop may be so small that all its clips are
    rightly rejected.
    """
    reasons = Counter(output.table(CATALOGUE, ["reason"])["reason"].to_pylist())
    total, kept = reasons.total(), reasons.pop(None, 0)
    most = ", ".join(f"{reason} {number}" for reason, number in reasons.most_common(3))
    why = f"{kept} of {total} clips are kept; top rejection reasons: {most or 'none'}"
    is_fine = kept > 0 or total < MANY
    fix = "" if is_fine else ". Add other videos, or relax those limits in curation.video"
    return Verdict(is_fine, why + fix, {"clips": total, "kept": kept})


def _frames(output: Published) -> Verdict:
    problems: list[str] = []
    total = 0
    for _, name, document in output.documents():
        segments, times = document["segments"], document["metadata"]["seconds"]
        frames = [number for number, segment in enumerate(segments) if segment["kind"] == "image"]
        total += len(frames)
        if len(frames) < 2 or len(frames) != len(times) or times != sorted(set(times)):
            problems.append(f"{name} has {len(frames)} frames, at {times}")
        if any(
            second - first > 2 for first, second in zip([-1, *frames], [*frames, len(segments)], strict=True)
        ):
            problems.append(f"{name} has several texts before one frame")
        if segments[-1]["kind"] != "image":
            problems.append(f"{name} does not end with a frame")
    return no_problems(problems, f"{total} frames in order", frames=total)


SOURCE_SCORES = Check(
    "source_scores", "Every kept clip passes the thresholds on the source's own scores.", _source_scores
)
CLASS_SHARES = Check("class_shares", "Every class has its share of clips.", _class_shares)
SOMETHING_KEPT = Check(
    "something_kept", "At least one clip of the drop is kept.", _something_kept, blocks=False
)
FRAMES = Check(
    "frames_in_order", "Documents have frames in order, with at most one text between any two.", _frames
)
