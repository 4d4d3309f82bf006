"""Rules: the limits that a record must meet to be kept. Each is defined once, in the folder of its family.

A family's list of rules determines its decisions, the order of reasons, the detail that people read, the
funnel, the check of the kept records, and the table in docs/curation.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.infra.section import Section

Verdicts = tuple[list[str | None], list[str | None]]
"""The reason for rejecting each record, and its detail; both None for kept records."""


@dataclass(frozen=True)
class Rule:
    """One reason to reject a record."""

    reason: str
    setting: str
    """The field of the thresholds that has the limit: values below `min_...` or above `max_...` are rejected.
    Null means no limit."""
    measure: str | Callable[[pa.Table], Any]
    """A column of the catalogue, or a function of several."""
    about: str
    """What is measured, in a few words: `pixels of the shorter side`."""

    def values(self, records: pa.Table) -> npt.NDArray[np.float64]:
        """What is measured, for each record."""
        found = records[self.measure] if isinstance(self.measure, str) else self.measure(records)
        return np.asarray(found, np.float64)

    def beyond(self, values: npt.NDArray[np.float64], limit: float) -> npt.NDArray[np.bool_]:
        """Which values are rejected. NaN is never within a limit."""
        return ~(values >= limit) if self.setting.startswith("min_") else ~(values <= limit)

    def broken_by(self, records: pa.Table, limits: Section) -> dict[int, str]:
        """The positions of the records to reject, each with its detail: `3.1, the limit is 5`."""
        limit = getattr(limits, self.setting)
        if limit is None:
            return {}
        values = self.values(records)
        return {
            int(row): f"{_number(values[row], 4)}, the limit is {_number(limit)}"
            for row in np.flatnonzero(self.beyond(values, limit))
        }

    def describe(self, defaults: Section) -> str:
        """A row of the table in docs/curation.md: reason, what is measured, setting with its default."""
        default = _number(getattr(defaults, self.setting))
        return f"| `{self.reason}` | {self.about} | `{self.setting}: {default}` |"


def judge(records: pa.Table, rules: Sequence[Rule], limits: Section) -> Verdicts:
    """Find the first rule that each record breaks."""
    reasons: list[str | None] = [None] * len(records)
    details: list[str | None] = [None] * len(records)
    for rule in rules:
        for row, detail in rule.broken_by(records, limits).items():
            if reasons[row] is None:
                reasons[row], details[row] = rule.reason, detail
    return reasons, details


def _number(value: float | None, digits: int = 6) -> str:
    """Format whole numbers in full, others with some significant digits."""
    if value is None:
        return "null"
    return f"{value:.0f}" if float(value).is_integer() else f"{value:.{digits}g}"
