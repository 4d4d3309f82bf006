"""Compute how many edits of each task to keep, so that the mix approaches the target weights.

The weights w of the tasks that are present sum to 1. From a task with n edits, a mix of size N takes min(n, N
w). N is the largest size at which the tasks with enough edits (n >= N w) together have at least the fraction
`met` of the weights.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from fractions import Fraction
from itertools import accumulate


@dataclass(frozen=True)
class Quota:
    """One edit task's quota: its target fraction, its available edits, and the number that may be kept."""

    target: float
    available: int
    quota: int

    @property
    def kept(self) -> int:
        """The number of the task's edits that are kept: the quota, or all edits if there are fewer."""
        return min(self.available, self.quota)

    @property
    def is_short(self) -> bool:
        """Whether the task has fewer edits available than its quota."""
        return self.available < self.quota


def plan_quotas(available: Mapping[str, int], target: Mapping[str, float], met: float) -> dict[str, Quota]:
    """Compute the quota of each task that has edits. A task without a weight gets a quota of 0.

    Args:
        available: the number of edits of each task.
        target: the weight of each task.
        met: the fraction of the present tasks' total weight for which the quotas must be filled completely.
    """
    # Use exact fractions, because rounding could cost a task its last edit.
    weights = {task: Fraction(str(target.get(task, 0))) for task, n in sorted(available.items()) if n}
    total = sum(weights.values())
    shares = {task: weight / total if total else weight for task, weight in weights.items()}
    # The size of the mix at which each task runs out.
    ends = sorted(((available[task] / share, share) for task, share in shares.items() if share), reverse=True)
    reached = list(accumulate(share for _, share in ends))
    least = Fraction(str(met))
    size = next((end for (end, _), sum_ in zip(ends, reached, strict=True) if sum_ >= least), Fraction(0))
    return {task: Quota(float(share), available[task], int(size * share)) for task, share in shares.items()}
