"""Combine the states of an asset's partitions into one state, for the web UI and for Dagster's checks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from nextscale.assets.planner.status import StageStatus, State


class AssetState(NamedTuple):
    """The state of a whole asset, and the reason why it is stale or outdated, which is "" otherwise."""

    state: State
    why: str


def combine_statuses(statuses: Sequence[StageStatus]) -> AssetState:
    """Return the state of an asset, given the statuses of all of its partitions.

    The state is `failed` if any partition failed, `outdated` for a mix of fresh and outdated partitions, and
    `stale` for any other mix. The reason is taken from the first partition in that state.
    """
    states = {status.state for status in statuses}
    state: State = "stale" if len(states) > 1 else next(iter(states), "missing")
    if "failed" in states:
        state = "failed"
    elif states == {"fresh", "outdated"}:
        state = "outdated"
    reasons = (status.why for status in statuses if status.state == state and status.why)
    return AssetState(state, next(reasons, "some partitions are missing" if state == "stale" else ""))
