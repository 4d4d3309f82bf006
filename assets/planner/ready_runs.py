"""This module starts every planned run that is ready, up to the number of run slots.

Runs that prepare data overlap in threads, and Ray places their units. Any other run executes alone,
and starts when no data is left to prepare. With one slot, all runs execute in dependency order.
"""

from __future__ import annotations

import heapq
import sys
from collections import Counter, defaultdict
from collections.abc import Container, Iterator
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from itertools import groupby

import dagster as dg

from nextscale.assets.checks.kept_records import (
    KEEPS_RECORDS,
    is_derived,
    is_needed,
)
from nextscale.assets.execution.build import _build_assets
from nextscale.assets.execution.cpu_fallback import fall_back_to_cpus
from nextscale.assets.execution.dagster_internals import without_compute_logs
from nextscale.assets.execution.request_limits import find_services
from nextscale.assets.execution.run_slots import count_run_slots, is_concurrent, runs_beside_others
from nextscale.assets.graph import job_assets
from nextscale.assets.home.dagster_records import InstanceRecords, Records
from nextscale.assets.home.images.restoring import find_unreadable_tars
from nextscale.assets.home.incomplete_outputs import is_incomplete
from nextscale.assets.home.locate import Locator, describe
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops, partition_keys
from nextscale.assets.planner.captionless import drop_captionless
from nextscale.assets.planner.grouping import grouped
from nextscale.assets.planner.run_graph import (
    OutputKey,
    PlannedRun,
    RunGraph,
    group_by_partitioning,
    group_into_chains,
)
from nextscale.assets.planner.single_run import execute_run, refuse_empty, refuse_failed_inputs
from nextscale.assets.planner.status import needs_step
from nextscale.assets.selection import select
from nextscale.assets.stage_result import StageResult
from nextscale.infra.errors import StoppedError, is_interrupt
from nextscale.infra.launching.local_ray import ensure_ray
from nextscale.infra.system.turns import TurnGroup

MAX_FAILED_DROPS = 3
"""The number of an asset's drops that may fail before no further drop of that asset starts."""


@dataclass
class _Attempt:
    """A planned run with the assets that it has to build, and what has come of building them."""

    run: PlannedRun
    stale: list[JobAsset]
    results: list[StageResult] = field(default_factory=list)
    error: Exception | None = None

    @property
    def may_overlap(self) -> bool:
        return all(map(runs_beside_others, self.stale))

    @property
    def priority(self) -> tuple[int, ...]:
        """A unique sort key. Earlier drops come first, and a drop's later stages before its earlier ones."""
        if self.may_overlap:
            return 1, self.run.drop, -self.run.position if self.run.drop >= 0 else self.run.position
        # Importing a tokenizer is quick, and the extraction of every drop needs it.
        is_import = all(asset.is_import and asset.group == "tokenizer" for asset in self.stale)
        return 0 if is_import else 2, self.run.position


class ReadyRuns:
    """The progress of one call of `materialize_stale`, which describes the arguments."""

    def __init__(
        self,
        project: Project,
        instance: dg.DagsterInstance,
        selection: str | None,
        drops: Drops,
        wanted: Container[str],
        parent: dg.DagsterRun | None,
    ) -> None:
        self._project, self._instance, self._parent = project, instance, parent
        self._selection, self._drops, self._wanted = selection, drops, wanted
        self._everything = job_assets(project.recipe)
        self._assets = select(self._everything, selection)
        self._jobs = {asset.key: name for name, some in grouped(self._everything).items() for asset in some}
        self._records = InstanceRecords(project, instance)
        self._locator = Locator(project, self._records.drops())
        self._locator.read_ahead(self._assets)
        self._is_concurrent = is_concurrent(project)
        self._services = {
            one.key: found
            for one in self._assets
            if one.partitioning == "drop"
            and (found := find_services(one.key, one.settings(project.recipe, None)))
        }
        self._used_services = set[str]()
        self._held_back: list[tuple[tuple[int, ...], _Attempt]] = []
        """The queued runs whose service is in use. They would fill the slots while they wait for its lock."""
        self._graph = self._plan(
            group_into_chains(self._assets, self._everything, self._services)
            if self._is_concurrent
            else group_by_partitioning(self._assets)
        )
        self._queue: list[tuple[tuple[int, ...], _Attempt]] = []
        self._finished = defaultdict[str, set[str | None]](set)
        self._failures: dict[OutputKey, Exception] = {}
        self._contexts = ExitStack()

    def build(self) -> Iterator[StageResult]:
        """Build the stale outputs, yield the result of every output, and then raise the first failure."""
        with self._contexts, TurnGroup[_Attempt]() as threads:
            while True:
                while (self._is_concurrent or not self._queue) and (run := self._graph.pop_ready()):
                    yield from self._inspect(run)
                if alone := self._start_queued(threads):
                    yield from self._execute(alone, self._instance, self._definitions)
                    ended = [alone]
                elif threads:
                    ended = threads.collect()
                    yield from (result for attempt in ended for result in attempt.results)
                else:
                    break
                self._locator = Locator(self._project, self._records.drops(), recall=True)
                for attempt in ended:
                    self._conclude(attempt, is_alone=not threads and len(ended) == 1)
        if self._failures:
            raise next(iter(self._failures.values()))

    def _plan(self, groups: list[list[JobAsset]]) -> RunGraph:
        return RunGraph(groups, {one.key: one for one in self._everything}, self._drops, self._locator)

    @cached_property
    def _definitions(self) -> dg.Definitions:
        """Dagster's definitions. They are built, and the home is prepared, only if an output is stale."""
        self._locator.forget()  # Somebody may have deleted the outputs whose locations are cached.
        project = replace(self._project, prepare_step=None)  # These runs have no launchpad.
        if self._is_concurrent:  # Steps that overlap cannot each save and restore the state of the process.
            self._contexts.enter_context(project.around_step())
            project = replace(project, around_step=nullcontext)
        resources = (one.resources for one in self._assets)
        self._contexts.enter_context(fall_back_to_cpus(project.recipe, resources, self._warn))
        self._contexts.callback(_release_models)
        return dg.Definitions(
            _build_assets(project, select(self._everything, self._selection, upstream=True))
        )

    def _warn(self, line: str) -> None:
        """Write a line to the log of the run that has started these runs, or else to the terminal."""
        if self._parent:
            self._instance.report_engine_event(line, self._parent)
        else:
            print(line, file=sys.stderr, flush=True)

    @cached_property
    def _slots(self) -> int:
        return count_run_slots(self._project)

    def _inspect(self, run: PlannedRun) -> Iterator[StageResult]:
        """Yield the results of a ready run's fresh outputs, and queue the run if it has other outputs."""
        locator, partition = self._locator, run.partition
        members = [one for one in run.assets if partition not in self._finished[one.key]]
        members = drop_captionless(members, self._everything, locator, self._drops["t2i"])
        usable = _find_usable(self._records, locator, members, partition)
        for asset in (one for one in members if usable[one.key]):
            place = locator.place(asset.key, partition)
            assert place.manifest is not None
            place.freeze(self._project.home)
            yield StageResult(asset.key, partition, place.manifest.counts, 0.0, True, place.folder)
            self._finish_output(asset, partition)
        attempt = _Attempt(run, [asset for asset in members if not usable[asset.key]])
        if not attempt.stale:
            self._graph.finish(run)
        elif self._may_start(attempt):
            refuse_failed_inputs(attempt.stale, partition, self._records, locator)
            # Check the launcher now, before curation spends hours on data that cannot be trained on.
            later = self._assets[self._assets.index(attempt.stale[0]) :]
            self._project.launcher.require_ready(self._project.home, any(one.resources.gpus for one in later))
            heapq.heappush(self._queue, (attempt.priority, attempt))

    def _may_start(self, attempt: _Attempt) -> bool:
        """Return whether a run still starts. After a failure, only the independent data is prepared."""
        failed = Counter(key for key, _ in self._failures)
        is_given_up = any(
            (one.key, attempt.run.partition) in self._failures or failed[one.key] >= MAX_FAILED_DROPS
            for one in attempt.stale
        )
        return not failed or (attempt.may_overlap and not is_given_up)

    def _start_queued(self, threads: TurnGroup[_Attempt]) -> _Attempt | None:
        """Start queued runs in threads, or else return the run that is to execute alone in this thread."""
        while self._queue and (not threads or (self._queue[0][1].may_overlap and len(threads) < self._slots)):
            _, attempt = heapq.heappop(self._queue)
            if (services := self._services.get(attempt.stale[0].key, set())) & self._used_services:
                self._held_back.append((attempt.priority, attempt))
                continue
            self._used_services |= services
            if not attempt.may_overlap:
                _release_models()
                return attempt
            if not (threads or (self._queue and self._queue[0][1].may_overlap and self._slots > 1)):
                return attempt
            results = self._execute(attempt, without_compute_logs(self._instance), self._definitions)
            if self._project.recipe.launcher == "in_process":
                ensure_ray()  # On Linux, Ray's processes end with the thread that has started them.
            name = describe(attempt.stale[0].key, attempt.run.partition)
            threads.start(partial(_exhaust, results, attempt), name)
        return None

    def _execute(
        self, attempt: _Attempt, instance: dg.DagsterInstance, definitions: dg.Definitions
    ) -> Iterator[StageResult]:
        """Build an attempt's assets and yield their results. The attempt gets the results and any error."""
        arguments = attempt.run.partition, self._project, instance, definitions, self._parent
        try:
            for job, together in groupby(attempt.stale, key=lambda asset: self._jobs[asset.key]):
                for result in execute_run(job, list(together), *arguments):
                    attempt.results.append(result)
                    yield result
        except Exception as error:
            attempt.error = error

    def _conclude(self, attempt: _Attempt, is_alone: bool) -> None:
        """Record the end of a run. Its error is raised at once if there is no independent work to finish."""
        run, error, built = attempt.run, attempt.error, {result.asset for result in attempt.results}
        if services := self._services.get(attempt.stale[0].key):
            self._used_services -= services
            self._queue, self._held_back = sorted(self._queue + self._held_back), []
        for asset in (one for one in attempt.stale if one.key in built):
            self._finish_output(asset, run.partition)
        if error is None:
            self._graph.finish(run)
            return
        if isinstance(error, StoppedError) or is_interrupt(error):
            raise error
        asset = next((one for one in attempt.stale if one.key not in built), attempt.stale[-1])
        self._failures[asset.key, run.partition] = error
        self._queue = sorted(entry for entry in self._queue + self._held_back if self._may_start(entry[1]))
        self._held_back = []
        has_other_drops = run.drop >= 0 and len(self._drops[asset.family]) > 1
        if len(self._failures) == 1 and is_alone and not (has_other_drops or self._queue):
            raise error
        if self._project.on_failure:
            self._project.on_failure(asset.key, run.partition, error)
        if not self._is_concurrent:  # The first stages of a long run may not depend on the failure.
            self._graph = self._plan(group_into_chains(self._assets, self._everything, self._services))

    def _finish_output(self, asset: JobAsset, partition: str | None) -> None:
        """Count an output as finished. After an asset's last output, require that a record is kept."""
        (finished := self._finished[asset.key]).add(partition)
        partitions = partition_keys(asset.partitioning, asset.levels, self._drops[asset.family])
        if len(finished) < len(partitions):
            return
        # The stored verdicts of a derived stage may come from a run in which no training needed that stage.
        recipe = self._project.recipe
        is_mixed = KEEPS_RECORDS in asset.checks and is_derived(asset, recipe) and is_needed(asset, recipe)
        if is_mixed or asset.key in self._wanted:
            refuse_empty(self._locator.place(asset.key, partitions[-1]), self._locator)


def _exhaust(results: Iterator[StageResult], attempt: _Attempt) -> _Attempt:
    list(results)
    return attempt


def _release_models() -> None:
    """Free the memory and the GPUs that idle workers hold for the next drop, without importing Ray."""
    if "ray" in sys.modules:
        from nextscale.infra.launching.pool_access import release_idle_actors

        release_idle_actors(keep_processes=True)


def _find_usable(
    records: Records, locator: Locator, assets: list[JobAsset], partition: str | None
) -> dict[str, bool]:
    """Return whether each asset's output can be reused without a step, by asset key.

    The assets must be in dependency order.
    """
    usable, repeated = {}, set[str]()
    for asset in assets:
        place = locator.find(asset.key, partition)
        # An incomplete output is built again in place, which may change the outputs after it.
        if (
            place and (is_incomplete(place.manifest) or find_unreadable_tars(place))
        ) or not repeated.isdisjoint(asset.inputs):
            repeated.add(asset.key)
        usable[asset.key] = asset.key not in repeated and not needs_step(records, locator, asset, partition)
    return usable
