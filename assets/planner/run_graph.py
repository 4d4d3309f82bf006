"""This module cuts the selected outputs into Dagster runs, and tracks which of these runs are ready."""

from __future__ import annotations

import heapq
from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby

from nextscale.assets.execution.run_slots import runs_beside_others
from nextscale.assets.home.input_partitions import NotReadyError, partitions_read
from nextscale.assets.home.locate import Locator
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import SEPARATOR, Drops, partition_keys

OutputKey = tuple[str, str | None]


@dataclass(eq=False)
class PlannedRun:
    """Consecutive assets that are built together for one partition."""

    assets: list[JobAsset]
    partition: str | None
    position: int
    """The run's place in the dependency order of all runs."""
    drop: int
    """The number of the run's drop within its family, or -1 if the run is not for one drop."""
    unfinished_inputs: int = 0
    followers: list[PlannedRun] = field(default_factory=list, repr=False)


def group_by_partitioning(assets: Sequence[JobAsset]) -> list[list[JobAsset]]:
    """Group consecutive assets with the same partitions. This gives the fewest runs."""
    return [list(some) for _, some in groupby(assets, lambda one: (one.partitioning, one.family, one.levels))]


def group_into_chains(
    assets: Sequence[JobAsset], everything: Sequence[JobAsset], apart: Container[str] = ()
) -> list[list[JobAsset]]:
    """Group consecutive assets only where building them in one run delays no other work.

    The assets with the keys `apart` get runs of their own, because their drops take turns.
    """
    upstream: dict[str, set[str]] = {}
    for asset in everything:
        upstream[asset.key] = {asset.key}.union(*(upstream.get(key, ()) for key in asset.inputs))

    def continues(last: JobAsset, asset: JobAsset) -> bool:
        if not (runs_beside_others(last) and runs_beside_others(asset)):
            return runs_beside_others(last) == runs_beside_others(asset)
        return (
            not any(one.earlier_drops or one.key in apart for one in (last, asset))
            and upstream[asset.key] == upstream[last.key] | {asset.key}
            and all(asset.key in upstream[one.key] for one in assets if last.key in one.inputs)
        )

    chains: list[list[JobAsset]] = []
    for first, *others in group_by_partitioning(assets):
        chains.append([first])
        for asset in others:
            # A tokenizer's evaluation needs all drops, but the extraction of a drop must not wait for them.
            if continues(chains[-1][-1], asset) and chains[-1][-1].group != "tokenizer":
                chains[-1].append(asset)
            else:
                chains.append([asset])
    return chains


class RunGraph:
    """The planned runs for groups of assets. A run is ready once all runs upstream of it have finished."""

    def __init__(
        self, groups: Sequence[list[JobAsset]], assets: Mapping[str, JobAsset], drops: Drops, locator: Locator
    ) -> None:
        """Plan one run for each group and partition. `assets` has all of the recipe's assets, by key."""
        self._assets, self._drops, self._locator = assets, drops, locator
        self._numbers = {drop: number for some in drops.values() for number, drop in enumerate(some)}
        self._makers: dict[OutputKey, frozenset[PlannedRun]] = {}
        """The runs that must finish before each output can be read."""
        self._runs: list[PlannedRun] = []
        self._selected = {asset.key for group in groups for asset in group}
        for group in groups:
            for partition in partition_keys(group[0].partitioning, group[0].levels, drops[group[0].family]):
                self._add_run(group, partition)
        self._ready = [run.position for run in self._runs if not run.unfinished_inputs]

    def pop_ready(self) -> PlannedRun | None:
        """Return the first ready run that has not been returned yet, or None if there is none."""
        return self._runs[heapq.heappop(self._ready)] if self._ready else None

    def finish(self, run: PlannedRun) -> None:
        """Record that a run has succeeded, which may make other runs ready."""
        for follower in run.followers:
            follower.unfinished_inputs -= 1
            if not follower.unfinished_inputs:
                heapq.heappush(self._ready, follower.position)

    def _add_run(self, group: list[JobAsset], partition: str | None) -> None:
        drop = self._numbers.get(str(partition).partition(SEPARATOR)[0], -1)
        self._runs.append(run := PlannedRun(group, partition, len(self._runs), drop))
        self._makers |= {(asset.key, partition): frozenset([run]) for asset in group}
        inputs = [one for asset in group for one in self._iter_inputs(asset, partition)]
        for maker in frozenset().union(*map(self._find_makers, inputs)) - {run}:
            maker.followers.append(run)
            run.unfinished_inputs += 1

    def _find_makers(self, output: OutputKey) -> frozenset[PlannedRun]:
        """Return an output's run or, if the output is not selected, the runs that decide where it is."""
        if output not in self._makers:
            inputs = self._iter_inputs(self._assets[output[0]], output[1])
            self._makers[output] = frozenset().union(*map(self._find_makers, inputs))
        return self._makers[output]

    def _iter_inputs(self, asset: JobAsset, partition: str | None) -> Iterator[OutputKey]:
        is_frozen = asset.freezes and (place := self._locator.find(asset.key, None)) and place.is_frozen
        count = self._numbers[str(partition)] if asset.earlier_drops else 0
        earlier = self._drops[asset.family][:count]
        if asset.key in self._selected:
            yield from ((asset.key, drop) for drop in earlier[-1:])
            earlier = []
        for key in asset.inputs:
            if key in self._assets and (not is_frozen or self._assets[key].area.startswith("checkpoints/")):
                with suppress(NotReadyError):  # The asset's own step reports this error.
                    for own in (*earlier, partition):
                        read = partitions_read(asset, own, key, self._assets, self._drops)
                        yield from ((key, one) for one in read)
