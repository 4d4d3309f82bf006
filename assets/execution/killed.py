"""End runs whose process was killed: Dagster would show them as running forever, and wait for them.

Every process that executes a run keeps a liveness file next to Dagster's records. A run whose process is gone
is reported as failed; what it published is kept, and the next run continues from there.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import Any

import dagster as dg

from nextscale.infra.alive import find_dead, show_life

_UNFINISHED = [
    dg.DagsterRunStatus.NOT_STARTED,
    dg.DagsterRunStatus.STARTING,
    dg.DagsterRunStatus.STARTED,
    dg.DagsterRunStatus.CANCELING,
]

_process = ExitStack()
"""Contexts that last as long as this process."""


def living(instance: dg.DagsterInstance, run_id: str) -> AbstractContextManager[int]:
    """Show that the run with this id has a live process."""
    # After an error such as a full disk, Dagster may have been unable to record the end of the run.
    return show_life(_signs(instance) / run_id, keep_on_error=True)


def find_killed_runs(instance: dg.DagsterInstance) -> set[str]:
    """Return the ids of the runs that were killed or raised an error, whatever their status. Read-only."""
    return {sign.name for sign in find_dead(_signs(instance))}


def end_killed_runs(instance: dg.DagsterInstance) -> list[str]:
    """Report runs whose process was killed, on any machine, as failed; free their slots; return their ids."""
    ended = []
    for sign in find_dead(_signs(instance)):
        # Queried only now that the process is dead, so that runs it did finish are not included.
        for run in instance.get_runs(dg.RunsFilter(statuses=_UNFINISHED)):
            if sign.name == run.run_id:
                instance.report_run_failed(run, "Its process was killed. Run the same command again.")
                instance.event_log_storage.free_concurrency_slots_for_run(run.run_id)
                ended.append(run.run_id)
        sign.unlink(missing_ok=True)
    return ended


class _LivingExecutor(dg.Executor):
    """Executes a run's steps as another executor does, and shows that the run's process is alive."""

    def __init__(self, executor: dg.Executor) -> None:
        self._executor = executor

    @property
    def retries(self) -> Any:
        return self._executor.retries

    @property
    def step_dependency_config(self) -> Any:
        return self._executor.step_dependency_config

    def execute(self, plan_context: Any, execution_plan: Any) -> Iterator[dg.DagsterEvent]:
        # Not just until the last step: the end of the run is recorded after it.
        _process.enter_context(living(plan_context.instance, plan_context.run_id))
        yield from self._executor.execute(plan_context, execution_plan)


@dg.executor(name="in_process", config_schema=dg.in_process_executor.config_schema.as_field())
def living_executor(context: dg.InitExecutorContext) -> dg.Executor:
    """Dagster's `in_process_executor`, for runs started by a server: their steps share one local Ray."""
    create = dg.in_process_executor.executor_creation_fn
    assert create is not None
    return _LivingExecutor(create(context))


def _signs(instance: dg.DagsterInstance) -> Path:
    return Path(instance.root_directory, "alive")
