"""Verdicts without a model, from measurements and from the truth that comes with drawn scenes.

If the truth is known, both pictures are checked against it: what they must show before the edit and after it.
Any other edit fails only if nothing changed. Otherwise it counts as followed, with the lowest score of a good
edit; how much may change is a threshold that is applied later.
"""

from __future__ import annotations

import json
from typing import Any

from nextscale.jobs.curate.edit.settings import TASKS
from nextscale.jobs.curate.oracle import Truth, oracle
from nextscale.jobs.media.images import DecodeError, decode
from nextscale.jobs.sources import EditRecord
from nextscale.jobs.vlm.answers import EditVerdict

TRUTH, MEASURED = "truth", "measured"
"""What judges an edit: its known truth, or else measurements."""

BEST, GOOD = 10, 7
"""Scores on the scale of the prompt `edit_judge`; `GOOD` is the lowest score of a good edit."""


def measured_verdict(row: dict[str, Any], record: EditRecord) -> EditVerdict:
    """Judge an edit by its scores and its truth.

    Args:
        row: the edit's row in the catalogue of edit/scored.
        record: its pictures.
    """
    expected = _expected(row["truth"])
    if expected is None:
        if row["changed"] == 0:
            return EditVerdict(reason="Nothing has changed.", score=0, follows=False)
        return EditVerdict(reason="Nothing that was measured speaks against it.", score=GOOD, follows=True)
    assert record.output is not None
    compared = row["compared"]
    pictures = (("before", compared, record.inputs[compared]), ("after", -1, record.output))
    try:
        checked = [
            (f"{claim} ({which})", holds)
            for (which, at, data), truth in zip(pictures, expected, strict=True)
            # They were decoded before, so their sizes are within the limits of scoring.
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
    """What judges an edit with this truth if no model does."""
    return MEASURED if _expected(truth) is None else TRUTH


def task_of_truth(truth: str | None) -> str | None:
    """The task that a truth names."""
    task = _object(truth).get("task")
    return task if task in TASKS else None


def _expected(truth: str | None) -> tuple[Truth, Truth] | None:
    """The truth before and after the edit, if it comes with a drawn scene."""
    known = _object(truth)
    if "before" not in known or "after" not in known:
        return None
    return known["before"], known["after"]


def _object(truth: str | None) -> dict[str, Any]:
    value = json.loads(truth) if truth else {}
    return value if isinstance(value, dict) else {}
