"""The interval and the verdict of a difference between two models on the same documents."""

import numpy as np
import pytest
from scipy import stats

from nextscale.pipelines.workspace.models.paired_differences import Observation, estimate_difference


def estimate(old, new, weights=None, origins=None, lower_is_better=True, is_binary=False):
    rows = zip(old, new, weights or [1] * len(old), origins or range(len(old)), strict=True)
    pairs = [(Observation(a, w, str(o)), Observation(b, w, str(o))) for a, b, w, o in rows]
    return estimate_difference(pairs, lower_is_better=lower_is_better, is_binary=is_binary)


def test_a_small_steady_gain_is_found_although_the_documents_differ_widely():
    old, new = [1.0, 5.0, 3.0, 9.0, 2.0], [0.9, 4.88, 2.91, 8.9, 1.9]
    found = estimate(old, new)
    assert found.interval == pytest.approx(tuple(stats.ttest_rel(new, old).confidence_interval()))
    assert (found.verdict, estimate(new, old).verdict) == ("better", "worse")
    assert estimate(old, new, lower_is_better=False).verdict == "worse"
    assert estimate(old, new[::-1]).verdict == "within noise"
    assert estimate(old[:4], new[:4][::-1]).verdict == "too few to tell"
    assert estimate(old, old).verdict == "same"
    assert estimate(old[:1], new[:1]).verdict == "too few to tell"


def test_the_difference_is_that_of_the_weighted_means():
    assert estimate([1, 1], [2, 0], weights=[3, 1]).mean == 0.5


def test_clips_of_one_video_do_not_count_as_independent():
    rng, origins = np.random.default_rng(0), np.repeat(np.arange(6), 10)
    trials = [rng.normal(size=6)[origins] + 0.1 * rng.normal(size=60) for _ in range(200)]

    def count_false_verdicts(groups):
        return sum(estimate([0] * 60, one, origins=groups).verdict != "within noise" for one in trials)

    assert count_false_verdicts(list(origins)) <= 20 < 80 <= count_false_verdicts(None)


@pytest.mark.parametrize(("gained", "verdict"), [(0, "within noise"), (4, "within noise"), (8, "better")])
def test_a_few_changed_verdicts_are_within_noise(gained, verdict):
    new = [1] * gained + [0] * (32 - gained)
    assert estimate([0] * 32, new, lower_is_better=False, is_binary=True).verdict == verdict
