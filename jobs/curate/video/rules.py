"""The filter rules that a clip must pass: for its source's scores, its image quality and its motion."""

from __future__ import annotations

from typing import Literal

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.jobs.curate.pictures.rules import RULES as IMAGE_RULES
from nextscale.jobs.curate.pictures.rules import shorter_side
from nextscale.jobs.curate.rules import Rule

LARGE_DISPLACEMENT = 0.2
"""The optical flow, in frame diagonals per second, from which a clip is never rejected as camera motion.

It applies to the paper's motion filter, which otherwise requires the flow's directions to vary.
"""


def change_before_static_camera(clips: pa.Table) -> pa.ChunkedArray:
    """Return the fraction of the frame that changes in each clip with a static camera, and 1 for other clips.

    The value 1 lets a clip with a moving camera pass the rule `static`, so that `camera_motion` judges it.
    """
    return pc.if_else(pc.equal(clips["camera_kind"], "static"), clips["change"], 1.0)


def direction_variance(clips: pa.Table) -> pa.ChunkedArray:
    """Return the variance of each clip's optical flow directions, or 1 if the flow is very large.

    The value 1 exempts a clip from being rejected as mere camera motion.
    """
    return pc.if_else(
        pc.greater_equal(clips["magnitude"], LARGE_DISPLACEMENT), 1.0, clips["direction_variance"]
    )


MOTION_RULES: dict[Literal["residual", "paper"], tuple[Rule, ...]] = {
    "residual": (
        Rule(
            "static",
            "min_change",
            change_before_static_camera,
            "share of the frame that changes with a static camera",
        ),
        Rule(
            "camera_motion",
            "min_change",
            "change",
            "share of the frame that changes by more than the camera's motion",
        ),
    ),
    "paper": (
        Rule("static", "min_magnitude", "magnitude", "mean length of the flow, in diagonals per second"),
        Rule(
            "camera_motion",
            "min_direction_variance",
            direction_variance,
            "variance of the flow's directions, or 1 for a large displacement",
        ),
    ),
}
"""The motion rules of each `mode`, in order. They apply to a whole clip and to each of its intervals."""


def seconds(clips: pa.Table) -> pa.ChunkedArray:
    """Return the duration of each clip in seconds, rounded to the millisecond."""
    return pc.round(pc.subtract(clips["end"], clips["start"]), 3)


SOURCE_RULES = (
    Rule("low_aesthetic", "min_aesthetic", "aesthetic_score", "the source's aesthetic score"),
    Rule("low_clarity", "min_clarity", "clarity_score", "the source's clarity score"),
    Rule("low_motion", "min_motion", "motion_score", "the source's motion score"),
)
"""The rules for the scores in a source's own metadata. A rule is skipped if its score is missing."""

RULES = (
    Rule("short", "min_seconds", seconds, "seconds"),
    Rule("small", "min_side", shorter_side, "pixels of the shorter side"),
    Rule("plain", "max_looks_rank", "looks_rank", "rank by aesthetic score, as a share of the clips left"),
    Rule("unclear", "max_clarity_rank", "clarity_rank", "rank by sharpness, as a share of the clips left"),
)
"""The rules for a clip's duration and size, and for the quality measured on its middle frame."""

FRAME_RULES = tuple(rule for rule in IMAGE_RULES if rule.reason != "small")
"""The image rules that every frame of a document must pass. `RULES` has already checked the frames' size."""

SMEARED = Rule(
    "smeared",
    "min_relative_sharpness",
    "relative_sharpness",
    "sharpness relative to the clip's sharper frames",
)
SAME_FRAMES = Rule(
    "same_frames", "min_difference", "difference", "share of the pixels that differ from another frame"
)
COMPARING_RULES = (SMEARED, SAME_FRAMES)
"""The rules that compare a frame with the other frames of its clip. Older catalogues lack their measures."""

FRAME_MEASURES = "frame_measures"
"""The column with the time and the image measures of each frame that a clip's document could show.

It is null for synthetic scenes, whose plain backgrounds are intended. A catalogue has the column only if some
clip has a value.
"""

COMPARISONS = "frame_comparisons"
"""The column that compares each of those frames with the rest of its clip. Older catalogues lack it."""

MEASURED = tuple(rule.measure for rule in FRAME_RULES if isinstance(rule.measure, str))
"""The names of the image measures that are stored for each frame."""
