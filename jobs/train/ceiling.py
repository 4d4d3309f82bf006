"""The loss above which the transformer has diverged, though its gradients may look as usual."""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import fmean

from nextscale.jobs.train.publish import Row

PATIENCE, PATIENCE_AT_END = 10, 3
"""Steps in a row above the ceiling; fewer are a spike."""

_BLOCK = 50
"""Steps whose mean loss shows how good the model once was."""


class Ceiling:
    """Clearly worse than both guessing and the first step, or than twice the best loss plus two nats."""

    def __init__(self, vocabulary: int) -> None:
        self._guessing, self._best, self._counted = math.log(vocabulary), math.inf, 0

    def is_above(self, rows: Sequence[Row], step: int = -1) -> bool:
        """Whether the loss of one of these steps is; `rows` may only grow from call to call."""
        for start in range(self._counted, len(rows) - _BLOCK + 1, _BLOCK):
            self._counted = start + _BLOCK
            self._best = min(self._best, fmean(map(_loss, rows[start : self._counted])))
        return _loss(rows[step]) > min(max(1.1 * self._guessing, 1.25 * _loss(rows[0])), 2 * self._best + 2)

    def broken(self, rows: Sequence[Row], steps: int) -> str | None:
        """What shows that a training of so many steps has diverged, if it has."""
        patience = PATIENCE if len(rows) < steps else PATIENCE_AT_END
        if len(rows) > patience and all(self.is_above(rows, step) for step in range(-patience, 0)):
            return f"the loss has climbed from {min(self._best, _loss(rows[0])):.3g} to {_loss(rows[-1]):.3g}"
        return None


def _loss(row: Row) -> float:
    return row.get("loss", math.inf)  # a skipped step lacks one that is not finite
