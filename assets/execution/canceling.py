"""Make Dagster show a run that was stopped on request as canceled, and not as failed.

Dagster counts an interrupted run as canceled only if the run's status is CANCELING at that moment. Its own
"Terminate" button sets that status. Ctrl-C in a terminal and a training's stop request do not.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import dagster as dg

from nextscale.assets.execution.dagster_internals import check_captured_interrupt
from nextscale.infra.errors import StoppedError

_INTERRUPTS = ("KeyboardInterrupt", "DagsterExecutionInterruptedError")


def mark_canceling(instance: dg.DagsterInstance, run_id: str, reason: str) -> None:
    """Set a run's status to CANCELING if the run is in progress, and otherwise do nothing."""
    run = instance.get_run_by_id(run_id)
    if run and run.status == dg.DagsterRunStatus.STARTED:
        instance.report_run_canceling(run, reason)


@contextmanager
def canceling_on_request(
    instance: dg.DagsterInstance, run_id: str, parent: dg.DagsterRun | None
) -> Iterator[None]:
    """Mark the run that the `with` block executes as canceled, and not failed, if a signal interrupts it.

    Runs that Dagster launches itself do not use this. For them, an unexpected signal such as an eviction
    stays a failure, so that alerts and retries work.

    Args:
        parent: the run that started this run. It is canceled too if a job is stopped on request.

    Raises:
        StoppedError: a job was stopped on request.
        KeyboardInterrupt: a signal arrived after the last step, where Dagster would ignore it.
    """
    has_late_signal = False

    def on_event(entry: dg.EventLogEntry) -> None:
        nonlocal has_late_signal
        event = entry.dagster_event
        if event and event.is_step_failure:
            error = event.step_failure_data.error
            if error and error.cls_name in _INTERRUPTS:
                mark_canceling(instance, run_id, "The command was interrupted.")
        elif event and event.is_job_success:
            has_late_signal = check_captured_interrupt()

    instance.add_event_listener(run_id, on_event)
    try:
        yield
    except dg.DagsterExecutionInterruptedError as interrupt:
        if not isinstance(stop := interrupt.__cause__, StoppedError):
            raise
        if parent:
            mark_canceling(instance, parent.run_id, str(stop))
        raise StoppedError(*stop.args) from None
    if has_late_signal:
        raise KeyboardInterrupt
