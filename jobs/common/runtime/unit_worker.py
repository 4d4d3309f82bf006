"""Define a unit of work, and run it inside a worker, which is a process of Ray or a child process."""

from __future__ import annotations

import gc
import os
import sys
import time
import traceback
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import find_full_disk
from nextscale.infra.hardware.freed_memory import release_freed_memory
from nextscale.infra.hardware.gpu_memory import release_gpu_memory
from nextscale.infra.hardware.gpu_reservation import hide_unreserved_gpus
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.preflight import require_version
from nextscale.infra.system.metering import UnitTime, read_core_seconds
from nextscale.jobs.common.runtime.loaded_models import switch_stage
from nextscale.jobs.common.runtime.unit_progress import tracking_unit


@dataclass(frozen=True)
class Unit[P]:
    """A piece of work that is run and retried on its own.

    `name` is unique within the stage. `size` is the unit's weight in the progress bar.
    """

    name: str
    payload: P
    size: int = 1


@dataclass(frozen=True)
class Success:
    """A finished unit's receipt, its time, and the number of records whose earlier results it reused.

    The receipt holds neither, because its bytes must not depend on the machine or on the home's history.
    """

    receipt: Receipt
    reused: int
    took: UnitTime
    notices: tuple[str, ...]
    """The lines that the unit has for the user."""


@dataclass(frozen=True)
class Failure:
    """The traceback of a worker's error that is not a `UserError`."""

    trace: str


Outcome = Success | UserError | Failure
Outcomes = Generator[tuple[Unit[Any], Outcome]]


def make_death_error(unit: Unit[Any], how: str, where: str) -> UserError:
    """Build the error for a unit whose workers have died too often."""
    fix = "Check whether memory ran out, then run again"
    return UserError(f"workers died on unit {unit.name}: {how}", where, fix)


def run_unit(unit: Unit[Any], output: Output, work: Callable[[Unit[Any]], Receipt]) -> Outcome:
    """Run one unit in a worker and write its receipt.

    Errors are returned instead of raised, so that they reach the driver unchanged.
    """
    try:
        require_version()
        start, used = time.monotonic(), read_core_seconds()
        with tracking_unit(output.uri, unit.name, unit.size) as running:
            receipt = output.finish_unit(work(unit))
            gpu_seconds = _count_reserved_gpus() * (time.monotonic() - start)
            took = UnitTime(os.getpid(), read_core_seconds() - used, gpu_seconds, unit.size)
            return Success(receipt, running.reused, took, tuple(running.notices))
    except Exception as error:
        explained = find_full_disk(error, output.uri) or error
        return explained if isinstance(explained, UserError) else Failure(traceback.format_exc())


def _count_reserved_gpus() -> float:
    """Return the number of GPUs that this worker has reserved, which may be a fraction."""
    ray = sys.modules.get("ray")  # A child process has no need to import it.
    if not (ray and ray.is_initialized()):
        return 0
    context = ray.get_runtime_context()
    return (
        float(context.get_assigned_resources().get("GPU", 0)) if context.worker.mode == ray.WORKER_MODE else 0
    )


class StageActor:
    """A worker that builds a stage's work object, such as a model, once and reuses it for all units."""

    def __init__(self) -> None:
        hide_unreserved_gpus()
        self._work: Callable[[Unit[Any]], Receipt] | None = None
        self._job_name = ""

    def do(
        self,
        unit: Unit[Any],
        job: tuple[Output, Callable[..., Any], tuple[Any, ...]],
        job_name: str = "",
        stage: str | None = None,
    ) -> Outcome:
        """Run one unit, building the work object first if necessary.

        Every call includes the job, because a restarted actor has lost its state.
        """
        output, factory, arguments = job
        if job_name != self._job_name:
            self.unload(stage)
            self._job_name = job_name

        # The object is built inside `run_unit`, so that a failure to load is returned like any other error.
        def work(unit: Unit[Any]) -> Receipt:
            if self._work is None:
                self._work = factory(*arguments)
            return self._work(unit)

        return run_unit(unit, output, work)

    def unload(self, stage: str | None = None) -> None:
        """Free the object that processes this actor's units, and every model that `stage` did not load.

        torch's cache of GPU memory is emptied too, because the next stage may need that memory in a child
        process, such as a vLLM server or a plug-in.
        """
        had_work, self._work, self._job_name = self._work is not None, None, ""
        if switch_stage(stage) or had_work:
            gc.collect()
            release_gpu_memory()
            if stage is None:
                # The objects that remain belong to imported modules. Scanning them after every stage is slow.
                gc.freeze()
            release_freed_memory()
