"""Decide whether the measured change of an edit is too small or too large for the edit's task.

Each function takes an edit's catalogue row, with the columns of `comparison.Comparison`. A row that lacks
these columns, such as that of a synthetic scene, is decided by the column `changed` alone.

A row with the columns of `peers.py` has a task that keywords have only guessed. Such a task never rejects an
edit by itself: the images, or the other edits with the same instruction, must speak against the edit too.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from nextscale.jobs.curate.edit.settings import TASKS
from nextscale.jobs.curate.edit.tasks import mentions_detail, mentions_framing, mentions_tone

Row = Mapping[str, Any]

COLUMNS = (
    *("instruction", "changed", "left", "top", "right", "bottom"),
    *("frame_shift", "content_change", "tone_change", "detail_ratio", "edge_agreement"),
    *("peers", "peer_content_change", "peer_edge_agreement"),
)
"""The columns that the functions here read, if a catalogue has them."""

MIN_TONE_CHANGE = 2.0
"""The `tone_change`, in levels of 255, from which the tones of the whole image count as changed."""

MIN_DETAIL_FACTOR = 1.1
"""The factor by which fine detail must grow or shrink, if the instruction asks for such a change."""

MIN_EDGE_AGREEMENT = 0.15
"""The `edge_agreement` below which the result is another image. Strong stylisations have about 0.5."""

MAX_DRIFT = 0.1
"""The `frame_shift`, in diagonals, that an edit may have unasked. Generative editors shift a little."""

_MAX_ALIGNMENT_ERROR = 0.0005
"""The `content_change` that an imperfect alignment can leave in an image that has only moved."""

_MOSTLY_CHANGED = 0.7
"""The fraction of changed pixels above which a local edit has not kept a plain background either."""

_MIN_PEERS = 3
"""The number of edits with one instruction from which their median says what that instruction does."""

_MIN_PEER_CHANGE = 0.01
"""The median `content_change` from which an instruction asks for more than a new framing."""

_ABOVE_CHANCE = 0.05
"""The `edge_agreement` that the median of unrelated pairs does not reach."""

_COLOUR_TASKS = ("recolour", "lighting", "style")
_OBJECT_TASKS = ("add", "remove", "replace", "text")
_MOVING_TASKS = ("move", "resize")


def measure_change(row: Row) -> float:
    """Return the fraction of an edit's pixels that changed, without the noise of compression or resampling.

    A gentle change of the whole image counts as 1. Pixels that only moved count too, because a zoom is an
    edit, and the task is not known yet.
    """
    if row.get("content_change") is None:
        return float(row["changed"])
    if _has_gentle_change(row):
        return 1.0
    return float(row["changed"] if row["frame_shift"] else row["content_change"])


def _has_gentle_change(row: Row) -> bool:
    # Only the instruction tells a slight blur from resampling, or grain from the noise of compression.
    factor = max(row["detail_ratio"], 1 / row["detail_ratio"])
    has_other_detail = factor >= MIN_DETAIL_FACTOR and mentions_detail(row["instruction"])
    return bool(has_other_detail or row["tone_change"] >= MIN_TONE_CHANGE)


def explain_missing_change(row: Row, task: str) -> str | None:
    """Return a sentence if an edit has no change of a kind that its task could ask for, or else None."""
    if measure_change(row) == 0:
        return "Nothing has changed."
    if row.get("content_change") is None:
        return None
    is_moved, instruction = row["frame_shift"] > 0, row["instruction"]
    if row["content_change"] > (_MAX_ALIGNMENT_ERROR if is_moved else 0):
        return None
    if task not in TASKS:
        is_odd = is_moved and (_get_peer_median(row, "content_change") or 0) > _MIN_PEER_CHANGE
        return "The image is only shifted, unlike in other edits with its instruction." if is_odd else None
    if is_moved and (TASKS[task] == "view" or mentions_framing(instruction)):
        return None
    if is_moved and task in _MOVING_TASKS and not _spans_image(row):
        return None
    # The keywords take "add a warm glow" for the task `add`.
    may_be_gentle = task in (*_COLOUR_TASKS, "background") or mentions_tone(instruction)
    if _has_gentle_change(row) and (may_be_gentle or mentions_detail(instruction)):
        return None
    # "Remove the haze" changes only tones. "Add a car" does not, which its other edits show.
    if row.get("peers") and not is_moved and not _get_peer_median(row, "content_change"):
        return None
    what = "The image is only shifted, cropped or turned" if is_moved else "Only the tones have changed"
    return f"{what}, but the task is {task}."


def explain_excess_change(row: Row, max_changed: float) -> str | None:
    """Return a text if an edit changes more than the task in its column `task` allows, or else None.

    A local edit may change at most the fraction `max_changed` of the aligned pixels. Another image, or a
    framing that nobody asked for, counts as a change of all pixels, so a limit of 1 allows everything.
    """
    task, is_aligned = row["task"], row.get("content_change") is not None
    changed = row["content_change" if is_aligned else "changed"]
    # Where the edges still agree, the result is the same scene, and the guess of a local task is wrong.
    is_refuted = row.get("peers") and not _is_unrelated(row)
    if TASKS.get(task) == "local" and changed > max_changed and not is_refuted:
        return f"{changed:.0%} of the pixels have changed, and {task} is a local edit"
    if not is_aligned or max_changed == 1:
        return None
    if task not in (*_COLOUR_TASKS, *_OBJECT_TASKS, *_MOVING_TASKS):
        peers_keep_edges = (_get_peer_median(row, "edge_agreement") or 0) > 2 * MIN_EDGE_AGREEMENT
        is_odd = task not in TASKS and peers_keep_edges and _is_unrelated(row)
        return "the result is another image, unlike in other edits with its instruction" if is_odd else None
    if mentions_framing(row["instruction"]):
        return None
    # Replacing the only object on a plain background also leaves no edge in common.
    keeps_edges = task in _COLOUR_TASKS or row["changed"] > _MOSTLY_CHANGED
    if keeps_edges and _is_unrelated(row):
        agreement = row["edge_agreement"]
        return f"the result is another image (its edges agree by {agreement:.2f}), but the task is {task}"
    if row["frame_shift"] > MAX_DRIFT and task not in _MOVING_TASKS and _spans_image(row):
        return f"the image has moved by {row['frame_shift']:.0%} of its diagonal, but the task is {task}"
    return None


def _is_unrelated(row: Row) -> bool:
    """Return whether a result shares as few edges with its input as an unrelated image would.

    A translation, such as from a map of labels to a photo, keeps few edges. Its peers then show how few.
    """
    if (agreement := row.get("edge_agreement")) is None:
        return False
    usual = _get_peer_median(row, "edge_agreement") or 0
    return bool(
        agreement < (min(MIN_EDGE_AGREEMENT, usual / 3) if usual > _ABOVE_CHANCE else MIN_EDGE_AGREEMENT)
    )


def _get_peer_median(row: Row, measure: str) -> float | None:
    """Return the median of a measure among the edits with a row's instruction, or None if there are few."""
    return row[f"peer_{measure}"] if (row.get("peers") or 0) >= _MIN_PEERS else None


def _spans_image(row: Row) -> bool:
    """Return whether the changed pixels reach all four sides of the image.

    Moving or replacing the only object on a plain background can look like a shift of the whole image, but it
    leaves the rim as it was.
    """
    return bool(min(row["right"] - row["left"], row["bottom"] - row["top"]) > 0.95)
