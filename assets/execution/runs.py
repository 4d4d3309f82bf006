"""Execute a Dagster run in this process, so that the UI shows it like one that was started there.

The timeline leaves out runs that name no code location, and Dagster's public functions cannot name one. So
this does what `execute_in_process` does, with Dagster's internals; its version is pinned.
"""

from __future__ import annotations

from collections.abc import Sequence

import dagster as dg
from dagster._core.definitions.assets.graph.asset_graph import AssetGraph
from dagster._core.definitions.job_base import InMemoryJob
from dagster._core.execution.api import (
    ExecuteRunWithPlanIterable,
    create_execution_plan,
    job_execution_iterator,
)
from dagster._core.execution.context_creation_job import (
    PlanOrchestrationContextManager,
    orchestration_context_event_generator,
)
from dagster._core.execution.execute_in_process import merge_run_tags
from dagster._core.remote_origin import RegisteredCodeLocationOrigin, RemoteRepositoryOrigin

from nextscale.assets.execution.killed import living

LOCATION = "nextscale.pipelines.definitions"
"""Dagster names a code location after the module that it loads."""

_ORIGIN = RemoteRepositoryOrigin(RegisteredCodeLocationOrigin(LOCATION), "__repository__")

_QUIET = {"loggers": {"console": {"config": {"log_level": "CRITICAL"}}}}


def execute(
    graph: AssetGraph,
    name: str,
    keys: Sequence[dg.AssetKey],
    partition: str | None,
    instance: dg.DagsterInstance,
    run_id: str,
) -> None:
    """Make some assets of the Dagster job `name` in one run, without the queue; raise what a step raises."""
    job = dg.define_asset_job(name, keys, executor_def=dg.in_process_executor).resolve(graph)
    plan = create_execution_plan(job, _QUIET)
    with living(instance, run_id):
        run = instance.create_run_for_job(
            job,
            plan,
            run_id=run_id,
            run_config=_QUIET,
            tags=merge_run_tags(job, partition, None, keys, instance, _QUIET),
            asset_selection=frozenset(keys),  # or "Re-execute" would make all assets of the Dagster job
            remote_job_origin=_ORIGIN.get_job_origin(name),
        )
        context = PlanOrchestrationContextManager(
            context_event_generator=orchestration_context_event_generator,
            job=InMemoryJob(job),
            execution_plan=plan,
            dagster_run=run,
            instance=instance,
            run_config=_QUIET,
            raise_on_error=True,
        )
        for _ in ExecuteRunWithPlanIterable(plan, job_execution_iterator, context):
            pass
