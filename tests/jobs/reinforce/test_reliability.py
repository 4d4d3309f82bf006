"""The test of whether a reward ranks a group's images reliably."""

import numpy as np
import pytest
from scipy import stats
from tests.jobs.reinforce.reward_server import scores

from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.reinforce.reliability import correlate_ranks


class Log(SilentReporter):
    text = ""

    def log(self, message):
        self.text += f"{message}\n"


def test_the_correlation_is_spearmans_without_the_missing_scores():
    one, other = [1, 5, 5, 2, 9], [3, 1, 4, 1, 5]
    assert correlate_ranks([*one, np.nan], [*other, 0]) == pytest.approx(stats.spearmanr(one, other)[0])
    assert correlate_ranks(one, [0] * 5) == 0
    for unranked in ([], [1, 2], [4, 4, 4], [np.nan] * 3):
        assert correlate_ranks(unranked, unranked) is None


@pytest.mark.integration
def test_a_random_reward_is_called_unreliable_and_the_test_changes_no_weight(reinforce, judge):
    steady, noisy, sizes = Log(), Log(), {"steps": 1, "pictures_per_prompt": 8}
    tested = reinforce("steady", steady, reliability_groups=3, **sizes)
    assert "reward bright: ranks images reliably" in steady.text
    assert tested.files == reinforce("untested", **sizes).files
    rng = np.random.default_rng(0)
    judge.answer = lambda images: scores(rng.random(len(images)).tolist())
    reinforce("noisy", noisy, reliability_groups=3, **sizes)
    assert "reward bright: ranks images unreliably" in noisy.text


@pytest.mark.usefixtures("ray_session")
def test_rewards_in_actors_are_tested_too(reinforce):
    reinforce("actors", log := Log(), steps=1, reliability_groups=1, rollout_actors=1)
    assert "reward bright: ranks images" in log.text
