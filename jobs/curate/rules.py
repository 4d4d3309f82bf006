"""Rules: the limits that a record must meet to be kept. Each is defined once, in the folder of its family.

A family's list of rules determines its decisions, the order of reasons, the detail that people read, the
funnel, the check of the kept records, and the table in docs/curation.md.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from typing import Any, ClassVar

import numpy as np
import numpy.typing as npt
import pyarrow as pa
from pydantic import create_model

from nextscale.infra.catalogue import PLUGIN_FAILED, SOURCE_CHANGED
from nextscale.infra.section import Section
from nextscale.jobs.curate.scores.builtin_settings import BUILTINS
from nextscale.jobs.curate.scores.settings import Bounds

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

    may_be_missing: ClassVar[bool] = False
    """Whether a record without a value, which is NaN, passes."""

    def values(self, records: pa.Table) -> npt.NDArray[np.float64]:
        """What is measured, for each record."""
        found = records[self.measure] if isinstance(self.measure, str) else self.measure(records)
        return np.asarray(found, np.float64)

    def beyond(self, values: npt.NDArray[np.float64], limit: float) -> npt.NDArray[np.bool_]:
        """Which values are rejected. NaN is within no limit, unless the value may be missing."""
        within = values >= limit if self.setting.startswith("min_") else values <= limit
        return ~within & ~(np.isnan(values) & self.may_be_missing)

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


@dataclass(frozen=True)
class _ScoreRule(Rule):
    """A limit of a plug-in's score, whose name is the reason and the column."""

    may_be_missing = True  # the record errored, or has nothing to score

    def broken_by(self, records: pa.Table, limits: Section) -> dict[int, str]:
        """With the text that a built-in score has in the next column, such as the language."""
        found, names = super().broken_by(records, limits), records.column_names
        label = found and dict(pairwise(names)).get(self.reason)
        if not label or all(label != one.label for one in BUILTINS.values()):
            return found
        texts = records[label].to_pylist()
        return {row: f"{detail} ({texts[row]})" if texts[row] else detail for row, detail in found.items()}


def _score_rules(scores: Mapping[str, Bounds]) -> tuple[Rule, ...]:
    """Two rules for each score, in the order of their names: fingerprints ignore that of the recipe."""
    return tuple(
        _ScoreRule(name, f"{end}_score_{name}", name, f"the {word} score that is kept")
        for name in sorted(scores)
        for end, word in (("min", "lowest"), ("max", "highest"))
    )


def _with_bounds(limits: Section, scores: Mapping[str, Bounds]) -> Section:
    """A section that also has the settings of the scores' rules."""
    more = {rule.setting: getattr(scores[rule.reason], rule.setting[:3]) for rule in _score_rules(scores)}
    return _extended(type(limits), tuple(more)).model_construct(**dict(limits), **more) if more else limits


@cache
def _extended(section: type[Section], settings: tuple[str, ...]) -> type[Section]:
    fields: dict[str, Any] = dict.fromkeys(settings, (float | None, None))
    return create_model(section.__name__, __base__=section, **fields)


def judge(
    records: pa.Table, rules: Sequence[Rule], limits: Section, scores: Mapping[str, Bounds] = {}
) -> Verdicts:
    """Find the first rule that each record breaks; the limits of plug-ins' `scores` come last.

    A record that breaks none, but for which a score failed, keeps that reason.
    """
    rules, limits = (*rules, *_score_rules(scores)), _with_bounds(limits, scores)
    reasons: list[str | None] = [None] * len(records)
    details: list[str | None] = [None] * len(records)
    for rule in rules:
        for row, detail in rule.broken_by(records, limits).items():
            if reasons[row] is None:
                reasons[row], details[row] = rule.reason, detail
    for row, reason in enumerate(records["reason"].to_pylist() if scores else ()):
        if reason in (PLUGIN_FAILED, SOURCE_CHANGED) and reasons[row] is None:
            reasons[row], details[row] = reason, records["detail"][row].as_py()
    return reasons, details


def _number(value: float | None, digits: int = 6) -> str:
    """Format whole numbers in full, others with some significant digits."""
    if value is None:
        return "null"
    return f"{value:.0f}" if float(value).is_integer() else f"{value:.{digits}g}"
