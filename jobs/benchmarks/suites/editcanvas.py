"""Define the protocol of EditCanvas (paper, appendix B and Table 11).

Edits are judged as in GEdit, and subject-driven generation as in OmniContext. A sample's score is the
geometric mean of its two marks. A paradigm's score is the mean over its samples, not over its categories. The
overall score is the unweighted mean of the two paradigms. The paper does not state this, but only this
aggregation reproduces the numbers in its table.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any

from nextscale.jobs.benchmarks.editcanvas.tasks import CATEGORIES
from nextscale.jobs.benchmarks.suite import GPT_4_1, OVERALL, Answers, Case, Means, Suite, mean_of
from nextscale.jobs.benchmarks.suites import gedit, omnicontext

_MARKS = {"Edit": ("Edit PF", "Edit PQ"), "Subject": ("Subject PF", "Subject SC")}


def _tally(case: Case, pictures: Sequence[Answers]) -> Iterator[tuple[str, float]]:
    category, task = CATEGORIES[case.group], case.questions[0].facts.get("task")
    means = [case.group, f"{category.paradigm} {OVERALL}", *([f"{category.column}: {task}"] if task else [])]
    for first, second in pictures:
        if first and second:
            yield from zip(_MARKS[category.paradigm], (min(first), min(second)), strict=True)
            yield from ((name, math.sqrt(min(first) * min(second))) for name in means)


def _columns(means: Means, groups: Sequence[str]) -> Means:
    """Return the score columns of the paper's Table 11, followed by a column for each task."""
    tasks, columns = sorted(name for name in means if ": " in name), dict[str, Any]()
    for paradigm, marks in _MARKS.items():
        own = (name for name, one in CATEGORIES.items() if one.paradigm == paradigm and name in groups)
        columns |= {CATEGORIES[name].column: means[name] for name in own}
        columns |= {name: means[name] for name in (*marks, f"{paradigm} {OVERALL}")}
    columns[OVERALL] = mean_of(means, (f"{paradigm} {OVERALL}" for paradigm in _MARKS))
    return columns | {name: means[name] for name in tasks}


SUITE = Suite(
    read=lambda *_: (),  # The cases need two repositories, so `editcanvas.cases` reads them instead.
    parse=gedit.SUITE.parse,
    tally=_tally,
    columns=_columns,
    bounds=(0, 10),
    table=11,
    scorer=GPT_4_1,
    protocols={"original": gedit.SUITE, **gedit.SUITE.protocols, "omnicontext": omnicontext.SUITE},
)
