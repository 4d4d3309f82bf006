"""Decide which updates to skip as spikes, and detect divergence from the gradient norms or from the loss."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import islice
from statistics import fmean, median

from nextscale.jobs.common.training.reporting.publish import Row

USUAL_STEPS = 100
"""The number of preceding steps whose gradient norms define the typical norm."""
SPIKE = 10.0
"""The multiple of the typical gradient norm above which an update is skipped as a spike."""
NEW_LEVEL = 3
"""The number of latest steps whose median gradient norm can raise the limit for skipping updates.

If most of these norms are large, they count as the new typical level instead of as a spike.
"""
MOST_SKIPPED = 10
"""The maximum number of skipped updates in the last `USUAL_STEPS` steps. More than that is divergence."""
MOST_NOT_FINITE = 3
"""The number of consecutive non-finite gradients that counts as divergence. NaN weights never recover."""

PATIENCE, PATIENCE_AT_END = 10, 3
"""The number of consecutive steps above the loss ceiling that count as divergence rather than as a spike.

The smaller number applies at the last step of a training.
"""

_BLOCK = 50
"""The number of steps over which the loss is averaged to find the best loss so far."""


def largest_norm(rows: Sequence[Row]) -> float:
    """Return the gradient norm above which the next update is skipped, given the metrics of earlier steps.

    The limit is infinite until there are enough earlier steps to compare with.
    """
    # Reinforcement learning has steps with nothing to learn. Their gradient is 0, and they are ignored.
    latest = islice((row for row in reversed(rows) if row.get("gradient_norm") != 0), USUAL_STEPS)
    norms = [row["gradient_norm"] for row in latest if "gradient_norm" in row]
    if len(norms) < USUAL_STEPS - MOST_SKIPPED:
        return math.inf
    return SPIKE * max(median(norms), median(norms[:NEW_LEVEL]))


def is_sound(norm: float, most_norm: float) -> bool:
    """Return whether a gradient norm is finite and at most `most_norm`, so that the update may be applied."""
    return math.isfinite(norm) and norm <= most_norm


def describe_divergence(rows: Sequence[Row], steps: int) -> str | None:
    """Describe the symptom if the recent gradients show that training has diverged, or else return None."""
    # At the last step one non-finite gradient is enough, because no later step can show that the weights are
    # sound.
    lost = MOST_NOT_FINITE if len(rows) < steps else 1
    if len(rows) >= lost and all("gradient_norm" not in row for row in rows[-lost:]):
        return "the gradient is not finite"
    skipped = sum("skipped" in row for row in rows[-USUAL_STEPS:])
    if skipped > MOST_SKIPPED:
        return f"the gradient was far too large at {skipped} of the last {USUAL_STEPS} steps"
    return None


class LossCeiling:
    """The loss threshold above which a training counts as diverging.

    The threshold is the lower of two values. The first is clearly above both the loss of uniform guessing and
    the loss of the first step. The second is twice the best loss so far, plus two nats.
    """

    def __init__(self, vocabulary: int) -> None:
        self._guessing, self._best, self._counted = math.log(vocabulary), math.inf, 0

    def is_above(self, rows: Sequence[Row], step: int = -1) -> bool:
        """Return whether the loss in the step metrics `rows[step]` is above the divergence threshold.

        The best loss is tracked incrementally, so `rows` may only grow from call to call.
        """
        for start in range(self._counted, len(rows) - _BLOCK + 1, _BLOCK):
            self._counted = start + _BLOCK
            self._best = min(self._best, fmean(map(_loss, rows[start : self._counted])))
        return _loss(rows[step]) > min(max(1.1 * self._guessing, 1.25 * _loss(rows[0])), 2 * self._best + 2)

    def broken(self, rows: Sequence[Row], steps: int) -> str | None:
        """Describe the rise in loss if the latest steps are all above the ceiling; otherwise return None.

        `steps` is the total length of the training.
        """
        patience = PATIENCE if len(rows) < steps else PATIENCE_AT_END
        if len(rows) > patience and all(self.is_above(rows, step) for step in range(-patience, 0)):
            return f"the loss has climbed from {min(self._best, _loss(rows[0])):.3g} to {_loss(rows[-1]):.3g}"
        return None


def _loss(row: Row) -> float:
    return row.get("loss", math.inf)  # a skipped step's row omits a non-finite loss
