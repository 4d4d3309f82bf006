"""Judge edits without a model, from measurements and from the ground truth of synthetic scenes.

If the ground truth is known, both images are checked against what they must show before and after the edit.
Any other edit fails only if it has no change of a kind that its task could ask for. Otherwise it counts as
following its instruction, with the lowest score of a good edit. A later stage limits how much may change.
"""

from __future__ import annotations

import json
from typing import Any

from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.jobs.common.vlm.answers import EditVerdict
from nextscale.jobs.curate.edit.changes import explain_missing_change
from nextscale.jobs.curate.edit.settings import TASKS
from nextscale.jobs.curate.oracle import Truth, oracle
from nextscale.jobs.ingest.sources import EditRecord

TRUTH, MEASURED = "truth", "measured"
"""The values of the column `judge` for edits that are judged by ground truth, and by measurements."""

BEST, GOOD = 10, 7
"""The top score, and the lowest score of a good edit, on the scale of the prompt `edit_judge`."""


def measured_verdict(row: dict[str, Any], record: EditRecord, task: str = "other") -> EditVerdict:
    """Judge an edit without a model, from its ground truth if it has one, or else from its measured change.

    Args:
        row: the edit's row in the catalogue of edit/scored.
        record: the edit's record, with its images.
        task: the edit's task, or `other` if it is unknown.
    """
    expected = _parse_before_and_after(row["truth"])
    if expected is None:
        if missing := explain_missing_change(row, task):
            return EditVerdict(reason=missing, score=0, follows=False)
        return EditVerdict(reason="Nothing that was measured speaks against it.", score=GOOD, follows=True)
    assert record.output is not None
    compared = row["compared"]
    pictures = (("before", compared, record.inputs[compared]), ("after", -1, record.output))
    try:
        checked = [
            (f"{claim} ({which})", holds)
            for (which, at, data), truth in zip(pictures, expected, strict=True)
            # The images were decoded before, so their sizes are within the limits of scoring.
            for claim, holds in oracle().claims(decode(data, row["width"][at] * row["height"][at]), truth)
        ]
    except DecodeError as error:
        return EditVerdict(reason=f"A picture cannot be read: {error.detail}", score=0, follows=False)
    wrong = [claim for claim, holds in checked if not holds]
    if not wrong:
        return EditVerdict(reason="All that must be true is seen.", score=BEST, follows=True)
    score = (GOOD - 1) * (len(checked) - len(wrong)) // len(checked)
    return EditVerdict(reason=f"Not seen: {'; '.join(wrong)}."[:500], score=score, follows=False)


def judged_by(truth: str | None) -> str:
    """Return the name of the method by which an edit is judged when no model is used.

    The name is "truth" if the JSON argument has a ground truth for the images before and after the edit.
    Otherwise it is "measured": the edit is judged by how many pixels changed.
    """
    return MEASURED if _parse_before_and_after(truth) is None else TRUTH


def task_of_truth(truth: str | None) -> str | None:
    """Return the edit task that a JSON ground truth names, or None if it names no known task."""
    task = _object(truth).get("task")
    return task if task in TASKS else None


def _parse_before_and_after(truth: str | None) -> tuple[Truth, Truth] | None:
    """Return the ground truth before and after the edit of a synthetic scene, or None for other edits."""
    known = _object(truth)
    if "before" not in known or "after" not in known:
        return None
    return known["before"], known["after"]


def _object(truth: str | None) -> dict[str, Any]:
    value = json.loads(truth) if truth else {}
    return value if isinstance(value, dict) else {}
