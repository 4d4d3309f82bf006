"""Reduce a clip's per-interval motion measures to measures of the clip, and choose the frames to show."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import pyarrow as pa

from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.video.rules import MOTION_RULES
from nextscale.jobs.curate.video.settings import PaperMotion, ResidualMotion

Row = Mapping[str, Any]
"""The motion measures of one two-second interval of a clip: the fields of an `Interval`, as a mapping."""


def clip_measures(intervals: Sequence[Row]) -> dict[str, Any]:
    """Summarise a clip's motion by the measures of its time interval with the most motion.

    One such interval is therefore enough to keep a clip. `change`, `speed`, `camera` and `camera_kind` come
    from the interval with the largest change. `magnitude` and `direction_variance`, which the paper's rule
    uses, come from the interval with the most flow.

    Raises:
        ValueError: there is no interval.
    """
    changing = max(intervals, key=lambda row: (row["change"], row["camera"]))
    flowing = max(intervals, key=lambda row: row["magnitude"])
    return {name: changing[name] for name in ("change", "speed", "camera", "camera_kind")} | {
        name: flowing[name] for name in ("magnitude", "direction_variance")
    }


def moments(
    intervals: Sequence[Row],
    limits: ResidualMotion | PaperMotion,
    most: int,
    unfit: Collection[float] = (),
    candidates: Sequence[float] | None = None,
    alike: Collection[tuple[float, float]] = (),
) -> list[float]:
    """Choose the times of a document's frames, so that each frame differs from the other frames.

    Args:
        intervals: the motion measures of one clip's intervals, in order.
        limits: the motion thresholds. An interval that fails them adds no frame.
        most: the maximum number of frames. Beyond it, the frames that differ least are left out.
        unfit: the times of frames that must not be chosen. The next frame shows their change instead.
        candidates: the times to choose from, by default the boundaries of the intervals.
        alike: the pairs of an earlier and a later time whose frames are nearly the same.

    Returns:
        The clip's first fit candidate and the candidates after the chosen intervals, in seconds from the
        start of the video.
    """
    reasons, _ = judge(pa.Table.from_pylist(list(intervals)), MOTION_RULES[limits.mode], limits)
    lively = [row for row, reason in zip(intervals, reasons, strict=True) if reason is None]
    found: list[tuple[float, float]] = []
    for time in candidates or [intervals[0]["start"], *(row["end"] for row in intervals)]:
        if time in unfit or any((earlier, time) in alike for earlier, _ in found):
            continue
        if not found:
            found.append((time, math.inf))
        elif unseen := [
            row["change"] for row in lively if found[-1][0] < (row["start"] + row["end"]) / 2 <= time
        ]:
            found.append((time, sum(unseen)))
    while len(found) > most:
        least = min(range(len(found)), key=lambda at: found[at][1])
        _, change = found.pop(least)
        if least < len(found):  # The next frame now shows both changes.
            found[least] = (found[least][0], found[least][1] + change)
    return [time for time, _ in found]
