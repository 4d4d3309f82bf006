"""Filter rules: the thresholds that a record must meet to be kept.

Each rule is defined once, in the folder of its family. A family's list of rules determines its decisions, the
order of rejection reasons, the detail texts, the funnel chart, the data quality check of the kept records,
and the table in docs/reference/rules.md.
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

from nextscale.infra.config.section import Section
from nextscale.infra.outputs.catalogue import PLUGIN_FAILED, SOURCE_CHANGED
from nextscale.jobs.curate.scores.builtin_settings import BUILTINS
from nextscale.jobs.curate.scores.settings import Bounds

Verdicts = tuple[list[str | None], list[str | None]]
"""The rejection reason of each record and the detail of each record. Both are None for a kept record."""


@dataclass(frozen=True)
class Rule:
    """A filter that rejects a record if one of its measures is beyond a threshold from the recipe."""

    reason: str
    setting: str
    """The name of the setting that holds the threshold. A null threshold disables the rule.

    Values below a `min_...` setting or above a `max_...` setting are rejected.
    """
    measure: str | Callable[[pa.Table], Any]
    """The value to test: the name of a catalogue column, or a function that computes it from the table."""
    about: str
    """A short description of the measure for the documentation, such as `pixels of the shorter side`."""

    may_be_missing: ClassVar[bool] = False
    """Whether a record passes the rule when its value is missing (NaN)."""

    def values(self, records: pa.Table) -> npt.NDArray[np.float64]:
        """Return the value of the rule's measure for each record."""
        found = records[self.measure] if isinstance(self.measure, str) else self.measure(records)
        return np.asarray(found, np.float64)

    def beyond(self, values: npt.NDArray[np.float64], limit: float) -> npt.NDArray[np.bool_]:
        """Return a mask of the values that violate the limit, as NaN does unless `may_be_missing`."""
        within = values >= limit if self.setting.startswith("min_") else values <= limit
        return ~within & ~(np.isnan(values) & self.may_be_missing)

    def broken_by(self, records: pa.Table, limits: Section) -> dict[int, str]:
        """Map the index of each record that breaks the rule to a detail such as `3.1, the limit is 5`."""
        limit = getattr(limits, self.setting)
        if limit is None:
            return {}
        values = self.values(records)
        return {
            int(row): f"{_format_number(values[row], 4)}, the limit is {_format_number(limit)}"
            for row in np.flatnonzero(self.beyond(values, limit))
        }

    def describe(self, defaults: Section) -> str:
        """Format the rule as a table row for docs/reference/rules.md, with its setting's default."""
        value = getattr(defaults, self.setting)
        default = value if isinstance(value, str) else _format_number(value)
        return f"| `{self.reason}` | {self.about} | `{self.setting}: {default}` |"


@dataclass(frozen=True)
class _ScoreRule(Rule):
    """A threshold on a plug-in's score. The score's name is both the column and the rejection reason."""

    may_be_missing = True  # The value is missing if the record errored or has nothing to score.

    def broken_by(self, records: pa.Table, limits: Section) -> dict[int, str]:
        """Find the records beyond the limit, and add a built-in score's label to each detail.

        The label, such as the detected language, is in the column after the score.
        """
        found, names = super().broken_by(records, limits), records.column_names
        label = found and dict(pairwise(names)).get(self.reason)
        if not label or all(label != one.label for one in BUILTINS.values()):
            return found
        texts = records[label].to_pylist()
        return {row: f"{detail} ({texts[row]})" if texts[row] else detail for row, detail in found.items()}


def _score_rules(scores: Mapping[str, Bounds]) -> tuple[Rule, ...]:
    """Build a minimum rule and a maximum rule for each plug-in score.

    The rules are sorted by name, because fingerprints ignore the order of the scores in the recipe.
    """
    return tuple(
        _ScoreRule(name, f"{end}_score_{name}", name, f"the {word} score that is kept")
        for name in sorted(scores)
        for end, word in (("min", "lowest"), ("max", "highest"))
    )


def _with_bounds(limits: Section, scores: Mapping[str, Bounds]) -> Section:
    """Return a copy of `limits` with an extra field for the minimum and the maximum of each plug-in score."""
    more = {rule.setting: getattr(scores[rule.reason], rule.setting[:3]) for rule in _score_rules(scores)}
    return (
        _add_limit_fields(type(limits), tuple(more)).model_construct(**dict(limits), **more)
        if more
        else limits
    )


@cache
def _add_limit_fields(section: type[Section], settings: tuple[str, ...]) -> type[Section]:
    """Create a subclass of a settings section with an optional float field for each given name."""
    fields: dict[str, Any] = dict.fromkeys(settings, (float | None, None))
    return create_model(section.__name__, __base__=section, **fields)


def judge(
    records: pa.Table, rules: Sequence[Rule], limits: Section, scores: Mapping[str, Bounds] = {}
) -> Verdicts:
    """Return each record's rejection reason and detail, taken from the first rule that the record breaks.

    The limits of plug-in `scores` are tested last. If a record breaks no rule but one of its scores failed,
    the record gets the reason of that failure.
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


def _format_number(value: float | None, digits: int = 6) -> str:
    """Format an integer in full, any other number with `digits` significant digits, and None as `null`."""
    if value is None:
        return "null"
    return f"{value:.0f}" if float(value).is_integer() else f"{value:.{digits}g}"
