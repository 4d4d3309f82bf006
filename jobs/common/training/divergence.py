"""Detect from the loss that the transformer has diverged, even if its gradient norms look normal."""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import fmean

from nextscale.jobs.common.training.reporting.publish import Row

PATIENCE, PATIENCE_AT_END = 10, 3
"""The number of consecutive steps above the loss ceiling that count as divergence rather than as a spike.

The smaller number applies at the last step of a training.
"""

_BLOCK = 50
"""The number of steps over which the loss is averaged to find the best loss so far."""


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
