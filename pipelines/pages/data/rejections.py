"""Explain in one sentence why a record was not kept."""

from __future__ import annotations

import re
from dataclasses import dataclass

from nextscale.jobs.curate.rules import Rule
from nextscale.pipelines.pages.common.snapshot import Snapshot, Stage
from nextscale.pipelines.pages.data.catalogues import Row
from nextscale.pipelines.pages.data.thresholds import limits_of

_NUMBER = r"-?\d[\d.]*(?:e[-+]?\d+)?"
_DETAIL = re.compile(f"({_NUMBER}), the limit is ({_NUMBER})(.*)", re.DOTALL)
"""The detail that a `Rule` stores. It has the threshold of the run, which the recipe may no longer have."""


@dataclass(frozen=True)
class Rejection:
    """The explanation of a rejection, with the key of the deciding stage and its adjustable rule, if any."""

    sentence: str
    stage: str
    rule: Rule | None


def explain_rejection(home: Snapshot, stage: Stage, row: Row) -> Rejection | None:
    """Explain why the record in a row of a stage's catalogue was left out. Return None if it was kept."""
    if not (reason := row["reason"]):
        return None
    decided = home.stages.get(f"{stage.family}/{row.get('stage')}", stage)
    limits, detail = limits_of(decided), row.get("detail") or ""
    rules = [rule for rule in (limits.rules if limits else ()) if rule.reason == reason]
    rule = rules[0] if rules else None
    if rule and (found := _DETAIL.fullmatch(detail)):
        value, limit, label = found.groups()
        end = "min_" if float(value) < float(limit) else "max_"  # A plug-in's score has a rule for each end.
        rule = next((one for one in rules if one.setting.startswith(end)), rule)
        score = (
            f"its {rule.measure.replace('_', ' ')} score is"
            if isinstance(rule.measure, str)
            else "it measures"
        )
        side = "below the minimum" if rule.setting.startswith("min_") else "above the maximum"
        detail = f"{score} {value}{label}, {side} of {limit}"
    verb = "Failed with" if row["status"] == "errored" else "Rejected as"
    sentence = ": ".join(filter(None, (f"{verb} “{reason.replace('_', ' ')}”", detail.rstrip("."))))
    return Rejection(f"{sentence}.", decided.key, rule)
