"""Run a job's units of work. Each unit is done once, by any worker, and leaves a receipt.

Progress is recorded in the receipts, so a killed run resumes with the units that have no receipt. A unit
streams its own records, so a run holds at most one unit per worker in memory.

The workers are those of Ray (`ray_units.py`). Ray takes seconds to start, so a small stage runs in
child processes instead (`child_units.py`), unless Ray is running already or the stage needs a GPU.
"""

from __future__ import annotations

import math
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import closing
from pickle import PickleBuffer
from typing import Any

import cloudpickle
import psutil

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.gpu_presence import may_have_gpu
from nextscale.infra.hardware.machines import count_cores
from nextscale.infra.job import Resources
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.metering import get_meter
from nextscale.jobs.common.runtime.child_units import IDLE_CHILDREN, run_in_children
from nextscale.jobs.common.runtime.single_worker import LoneWorker
from nextscale.jobs.common.runtime.unit_progress import JobCounter
from nextscale.jobs.common.runtime.unit_worker import Failure, Outcomes
from nextscale.jobs.common.runtime.unit_worker import Unit as Unit

ALL_CORES = Resources()

TRIES = 5
"""The maximum number of times that a unit is started if its workers keep dying. After that, the run fails."""

TRIES_IF_COUNTED = 10_000
"""The maximum number of times that a unit is started if it handles worker crashes itself.

The limit is very high, because such a unit needs many restarts to isolate the records that crash workers.
"""

MAX_UNITS_WITHOUT_RAY = 256
"""The most units for which a stage does not start Ray. With the usual shards, that is 16,384 images."""


MAX_COPIED_BYTES = 2**29
"""The most bytes that the copies of a job for its units may have together, if it runs without Ray."""


def run_units[P](
    output: Output,
    units: Sequence[Unit[P]],
    work: Callable[..., Any],
    report: Reporter,
    resources: Resources = ALL_CORES,
    *,
    arguments: tuple[Any, ...] = (),
    noun: str = "units",
    tries: int = TRIES,
    worker_bytes: int = 0,
) -> list[Receipt]:
    """Run every unit that has no receipt yet, and return all receipts in the order of `units`.

    Args:
        output: the output that the units write to. Each unit's receipt is written after its files.
        units: the units, with unique names.
        work: a function `unit -> Receipt`, or a class whose instances are such functions. A class is
            instantiated once per worker, so that a model is loaded only once.
        report: the reporter that receives the progress. Slow work also reports progress within a unit, with
            `unit_progress.track`.
        resources: the number of workers, and the GPUs of each worker.
        arguments: the constructor's arguments, if `work` is a class.
        noun: the name of the things that `Unit.size` counts.
        tries: the maximum number of times that a unit is started if its workers die.
        worker_bytes: the memory that a worker without a GPU needs. Unless `resources` sets the number of
            workers, no machine gets more workers than fit in its memory.

    Raises:
        UserError: a unit raised it, or workers keep dying on a unit.
        RuntimeError: a unit failed in another way, or could not start. The message includes the worker's
            traceback.
    """
    output = Output(output.uri)  # It is sent with every task, and a subclass may hold much more.
    receipts = output.receipts()
    pending = [unit for unit in units if unit.name not in receipts]
    total, reused, times = sum(unit.size for unit in units), 0, []
    shown: set[str] = set()
    with (
        JobCounter(output.uri, {unit.name: unit.size for unit in pending}, total, report, noun) as counter,
        # The generator is closed explicitly, because a traceback would keep a failed run's workers alive.
        closing(_outcomes(output, pending, work, resources, arguments, tries, worker_bytes)) as outcomes,
    ):
        for unit, outcome in outcomes:
            if isinstance(outcome, UserError):
                raise outcome
            if isinstance(outcome, Failure):
                raise RuntimeError(f"unit {unit.name} failed in a worker\n{outcome.trace}")
            receipts[unit.name] = outcome.receipt
            reused += outcome.reused
            times.append(outcome.took)
            for notice in (one for one in outcome.notices if one not in shown):
                shown.add(notice)
                report.log(notice)
            counter.finish_unit(unit.name)
    meter = get_meter()
    meter.add_units(times)
    meter.is_partial |= bool(reused) or len(pending) < len(units)
    if reused:
        report.log(f"reused the earlier results of {reused:,} unchanged record{'s' * (reused > 1)}")
    return [receipts[unit.name] for unit in units]


def _outcomes(
    output: Output,
    pending: Sequence[Unit[Any]],
    work: Callable[..., Any],
    resources: Resources,
    arguments: tuple[Any, ...],
    tries: int,
    worker_bytes: int,
) -> Outcomes:
    """Start workers, and yield each pending unit with its receipt or error as soon as it finishes."""
    if not pending:
        return
    if not _needs_ray(resources) and _is_small(len(pending), (work, arguments)):
        limit = min(resources.workers or math.inf, count_cores())
        if worker_bytes and not resources.workers:
            limit = min(limit, max(1, psutil.virtual_memory().available // worker_bytes))
        yield from run_in_children(output, pending, work, arguments, tries, int(limit))
        return
    from nextscale.jobs.common.runtime.ray_units import run_on_ray

    IDLE_CHILDREN.take()  # Dropping the child processes ends them. Ray's workers do the rest of this run.
    yield from run_on_ray(output, pending, work, resources, arguments, tries, worker_bytes)


def start_workers_ahead(module: str, units: int) -> None:
    """Start the child processes for a small stage early, to import `module` in the background."""
    if units <= MAX_UNITS_WITHOUT_RAY and not _needs_ray(ALL_CORES):
        IDLE_CHILDREN.keep(
            IDLE_CHILDREN.take() or [LoneWorker(module) for _ in range(min(units, count_cores()))]
        )


def release_idle_workers() -> None:
    """End the workers that wait for the next stage, to free their memory for a long job in this process."""
    IDLE_CHILDREN.take()
    if _is_ray_running():
        from nextscale.infra.launching.pool_access import release_idle_actors

        release_idle_actors()


def _is_small(units: int, job: object) -> bool:
    """Return whether child processes can run a job. They get a copy of it with each unit, unlike Ray's."""
    if not 1 < units <= MAX_UNITS_WITHOUT_RAY:
        return units == 1
    arrays: list[PickleBuffer] = []  # They are measured without being copied.
    size = len(cloudpickle.dumps(job, buffer_callback=arrays.append))
    return units * (size + sum(memoryview(one).nbytes for one in arrays)) <= MAX_COPIED_BYTES


def _is_ray_running() -> bool:
    return "ray" in sys.modules and bool(sys.modules["ray"].is_initialized())


def _needs_ray(resources: Resources) -> bool:
    """Return whether even a single unit must run on Ray, because Ray is available or a GPU is needed."""
    wants_gpu = may_have_gpu() if resources.gpus is None else resources.gpus > 0
    return bool(_is_ray_running() or wants_gpu or os.environ.get("RAY_ADDRESS"))
