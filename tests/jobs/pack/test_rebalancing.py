"""Rebalancing lowers the weight of a portion that is too small for it, and gives the rest to the others."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nextscale.jobs.pack.mixture import choose_tokens, describe_usage, rebalance
from nextscale.jobs.pack.settings import Packing, Rebalancing

PORTIONS = st.dictionaries(
    st.sampled_from("abcde"),
    st.tuples(st.integers(1, 10**9), st.floats(0.01, 10), st.floats(1, 20)),
    min_size=1,
)


@given(PORTIONS)
def test_no_portion_exceeds_its_limit_and_the_others_keep_their_proportions(portions):
    available, mixture, limits = ({name: own[at] for name, own in portions.items()} for at in range(3))
    weights, total = (
        rebalance(available, mixture, Rebalancing(max_oversampling=limits)),
        sum(mixture.values()),
    )
    assert sum(weights.values()) == pytest.approx(total)
    used = {
        one: weights[one] / total * sum(available.values()) / available[one] / limits[one] for one in weights
    }
    assert max(used.values()) <= 1 + 1e-6
    factors = [weights[one] / mixture[one] for one in weights if used[one] < 1 - 1e-6]
    assert factors == pytest.approx(factors[:1] * len(factors))
    assert all(factor >= 1 - 1e-6 for factor in factors)


def test_a_portion_that_reaches_the_limit_only_with_the_weight_of_another_counts_as_limited():
    available, mixture = {"a": 1, "b": 20, "c": 79}, {"a": 0.5, "b": 0.3, "c": 0.2}
    rebalancing = Rebalancing(max_oversampling=dict.fromkeys(mixture, 2))
    wanted = choose_tokens(available, mixture, Packing(max_tokens=64, repeat_scarce=True), rebalancing)
    usage = describe_usage(available, wanted, mixture, rebalancing)
    assert (usage.shares, usage.limited) == (pytest.approx({"a": 0.02, "b": 0.4, "c": 0.58}), ["a", "b"])


def test_a_single_record_gets_almost_nothing_unless_the_limit_is_off():
    available, mixture = {"t2i": 999, "edit": 1}, {"t2i": 1.0, "edit": 1.0}
    assert rebalance(available, mixture, Rebalancing(max_oversampling=dict.fromkeys(mixture, 3)))[
        "edit"
    ] == pytest.approx(0.006)
    assert rebalance(available, mixture, Rebalancing(max_oversampling=None)) == mixture


def test_a_limit_below_the_mean_holds_if_the_other_portions_can_make_up_for_it():
    available, mixture = {"t2i": 80, "edit": 20, "replay": 1}, {"t2i": 0.3, "edit": 0.3, "replay": 0.4}

    def limit(**limits):
        return rebalance(available, mixture, Rebalancing(max_oversampling=limits, fixed=("replay",)))

    assert limit(t2i=3, edit=0.5) == pytest.approx({"t2i": 0.54, "edit": 0.06, "replay": 0.4})
    assert limit(t2i=0.5, edit=0.5) == pytest.approx({"t2i": 0.48, "edit": 0.12, "replay": 0.4})


def test_replay_keeps_its_share_and_does_not_count_as_data():
    available, mixture = {"t2i": 10, "replay": 1000}, {"t2i": 0.6, "replay": 0.4}
    assert (
        rebalance(
            available, mixture, Rebalancing(max_oversampling=dict.fromkeys(mixture, 3), fixed=("replay",))
        )
        == mixture
    )
    assert (
        rebalance(available, mixture, Rebalancing(max_oversampling=dict.fromkeys(mixture, 3)))["t2i"] < 0.03
    )
