"""Run a whole job as one Ray task, for a job that computes in its own process instead of in work units."""

from __future__ import annotations

import io
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, load_job
from nextscale.infra.launching.launch import InProcessLauncher
from nextscale.infra.launching.local_ray import ensure_ray
from nextscale.infra.launching.messages import MessageReporter, deliver
from nextscale.infra.outputs.manifest import Manifest, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.metering import Meter, get_meter, metering
from nextscale.infra.system.turns import raise_if_canceled, waiting


def run_on_worker(job: str, spec: JobSpec[Any], report: Reporter) -> Manifest:
    """Run a job on any node of the connected Ray, forward its reports when it ends, and return its manifest.

    Raises:
        UserError: the job reported a problem that the user has to fix, or its workers keep dying.
    """
    import ray

    ensure_ray()
    # The task reserves no core, because the job may itself wait for units that need one.
    task = ray.remote(_run).options(num_cpus=0, scheduling_strategy="SPREAD").remote(job, spec)
    with waiting():
        try:
            while not ray.wait([task], timeout=0.5)[0]:
                raise_if_canceled()
        except BaseException:
            ray.cancel(task)
            raise
    try:
        messages, remote = ray.get(task)
    except (
        ray.exceptions.WorkerCrashedError,
        ray.exceptions.OutOfMemoryError,
        ray.exceptions.NodeDiedError,
    ) as error:
        fix = "If memory ran out, lower NEXTSCALE_MAX_RUNS; then run again"
        raise UserError(f"workers died on {spec.asset} [{spec.partition}]", "Ray", fix) from error
    meter = get_meter()
    meter.driver_seconds += remote.driver_seconds
    meter.worker_seconds += remote.worker_seconds
    meter.warm_up_seconds += remote.warm_up_seconds
    meter.cold_workers += remote.cold_workers
    meter.is_partial |= remote.is_partial
    for line in messages.splitlines():
        deliver(line, report)
    return read_manifest(spec.output)


def _run(job: str, spec: JobSpec[Any]) -> tuple[str, Meter]:
    report = MessageReporter(messages := io.StringIO())
    load_job(job)  # The import is no part of the job's time.
    with metering() as meter:
        try:
            InProcessLauncher().run(job, spec, report)
        except UserError as error:
            report.error(error)
    return messages.getvalue(), meter
