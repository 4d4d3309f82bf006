"""Add up the record counts of consecutive curation stages, for a run's summary, funnels and the web UI."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

from nextscale.infra.outputs.catalogue import Counts

_FORGOTTEN = "forgotten"


@dataclass(frozen=True)
class Tally:
    """The outcome of the records that entered consecutive stages. All fields after `total` add up to it."""

    total: int
    kept: int
    rejected: dict[str, int]
    """The number of rejected records by reason, most frequent first. Forgotten records are not among them."""
    errored: int
    forgotten: int
    """The number of records that a stage left out because `nextscale forget` had taken them down."""
    pending: int
    """The number of records that a stage kept, and that the next stage has not processed yet."""
    restored: int = 0
    """The number of rejected records that a correction has kept after all. They count as both."""

    def describe_reasons(self) -> str:
        """List every rejection reason with its count, as in `small 46, border 1`."""
        return ", ".join(f"{reason} {number:,}" for reason, number in self.rejected.items())


def tally_stages(stages: Sequence[Counts]) -> Tally:
    """Add up the counts of one or more stages, each of which receives the records that the previous kept."""
    every = sum(stages, Counts())
    reasons = +Counter(every.rejected)
    total, kept = stages[0].total, stages[-1].kept
    restored = sum(max(0, later.total - earlier.kept) for earlier, later in pairwise(stages))
    pending = total + restored - kept - reasons.total() - every.errored
    forgotten = reasons.pop(_FORGOTTEN, 0)
    ranked = dict(sorted(reasons.items(), key=lambda pair: (-pair[1], pair[0])))
    return Tally(total, kept, ranked, every.errored, forgotten, pending, restored)
