"""This module ends the runs whose process was killed, which Dagster would show as running forever.

Every process that executes a run holds a liveness file next to Dagster's history. A run whose process is gone
is reported as failed, so that other runs do not wait for it. Its outputs are kept, and the next run continues
from them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import Any

import dagster as dg

from nextscale.infra.system.alive import find_dead, show_life

_UNFINISHED = [
    dg.DagsterRunStatus.NOT_STARTED,
    dg.DagsterRunStatus.STARTING,
    dg.DagsterRunStatus.STARTED,
    dg.DagsterRunStatus.CANCELING,
]

_process = ExitStack()
"""An exit stack that keeps the files which show that a run is alive open until this process exits."""


def living(instance: dg.DagsterInstance, run_id: str) -> AbstractContextManager[int]:
    """Return a context manager that holds a run's liveness file, which shows that its process is alive."""
    # After an error such as a full disk, Dagster may have been unable to record the end of the run.
    return show_life(_liveness_folder(instance) / run_id, keep_on_error=True)


def find_killed_runs(instance: dg.DagsterInstance) -> set[str]:
    """Return the ids of the runs whose process was killed or raised an error, whatever their status.

    This writes nothing.
    """
    return {sign.name for sign in find_dead(_liveness_folder(instance))}


def end_killed_runs(instance: dg.DagsterInstance) -> list[str]:
    """Mark the runs whose process was killed as failed, free their concurrency slots, and return their ids.

    This includes runs that were started on other machines.
    """
    ended = []
    for sign in find_dead(_liveness_folder(instance)):
        # Query the runs only after the process is known to be dead, so that a run that it finished is not
        # included.
        for run in instance.get_runs(dg.RunsFilter(statuses=_UNFINISHED)):
            if sign.name == run.run_id:
                instance.report_run_failed(run, "Its process was killed. Run the same command again.")
                instance.event_log_storage.free_concurrency_slots_for_run(run.run_id)
                ended.append(run.run_id)
        sign.unlink(missing_ok=True)
    return ended


class _LivenessExecutor(dg.Executor):
    """A wrapper around a Dagster executor that holds the run's liveness file while the process is alive."""

    def __init__(self, executor: dg.Executor) -> None:
        self._executor = executor

    @property
    def retries(self) -> Any:
        return self._executor.retries

    @property
    def step_dependency_config(self) -> Any:
        return self._executor.step_dependency_config

    def execute(self, plan_context: Any, execution_plan: Any) -> Iterator[dg.DagsterEvent]:
        # Hold the file until the process exits, because the end of the run is recorded after the last step.
        _process.enter_context(living(plan_context.instance, plan_context.run_id))
        yield from self._executor.execute(plan_context, execution_plan)


@dg.executor(name="in_process", config_schema=dg.in_process_executor.config_schema.as_field())
def living_executor(context: dg.InitExecutorContext) -> dg.Executor:
    """Create Dagster's in-process executor, extended with a liveness file by which killed runs are detected.

    Runs that a server starts use it. Their steps run in one process, and so share one local Ray instance.
    """
    create = dg.in_process_executor.executor_creation_fn
    assert create is not None
    return _LivenessExecutor(create(context))


def _liveness_folder(instance: dg.DagsterInstance) -> Path:
    return Path(instance.root_directory, "alive")
