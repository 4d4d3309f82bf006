"""A model's summary agrees with the verdicts of its metrics."""

import pytest

from nextscale.pipelines.workspace.models.family_comparison import (
    Family,
    FamilyMetric,
    Score,
    summarise_verdicts,
)
from nextscale.pipelines.workspace.models.family_results import Measure
from nextscale.pipelines.workspace.models.paired_differences import Observation, estimate_difference


@pytest.mark.parametrize(("change", "summary"), [(-1, {"worse": "edit (use)"}), (1, {})])
def test_a_diagnostic_metric_is_in_the_summary_only_if_it_is_worse(change, summary):
    pairs = [(Observation(2.0, 1, f"{n}"), Observation(2 + change + n / 100, 1, f"{n}")) for n in range(10)]
    difference = estimate_difference(pairs, lower_is_better=False, is_binary=False)
    measure = Measure("use", "documents", lower_is_better=False, is_diagnostic=True)
    family = Family([FamilyMetric(measure, {"trial": Score(2 + change, 10, difference)})], [])
    assert summarise_verdicts({"edit": family}, "trial") == summary
