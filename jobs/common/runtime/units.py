"""Run a job's units of work on Ray. Each unit is done once, by any worker, and leaves a receipt.

Ray starts the workers and replaces lost ones. Workers are Ray tasks, or actors if something such as a model
must be loaded first. Progress is recorded in the receipts and not in Ray, so a killed run resumes with the
units that have no receipt. A unit streams its own records, so a run holds at most one unit per worker in
memory.

A job borrows its workers from a `WorkerPool`, which passes them on from one drop to the next.

A stage with a single unit does not start a local Ray, and runs in one child process instead.

Ray Data could do the same work, but it ends its actors with each dataset, and so with each drop.
"""

from __future__ import annotations

import gc
import inspect
import math
import os
import threading
import time
import traceback
from collections import Counter, deque
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import ray
from ray import cloudpickle

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import find_full_disk
from nextscale.infra.hardware.freed_memory import release_freed_memory
from nextscale.infra.hardware.gpu_memory import release_gpu_memory
from nextscale.infra.hardware.gpu_presence import may_have_gpu
from nextscale.infra.hardware.gpu_reservation import hide_unreserved_gpus
from nextscale.infra.job import Resources
from nextscale.infra.launching.local_ray import capacity, ensure_ray, own_ray
from nextscale.infra.launching.pool_access import call_pool, join_pool, release_idle_actors
from nextscale.infra.launching.worker_pool import IDLE_SECONDS, Demand, Lease, Shape, WorkerPool
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.preflight import require_version
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.metering import UnitTime, get_meter, read_core_seconds
from nextscale.infra.system.turns import raise_if_canceled, waiting
from nextscale.jobs.common.runtime.loaded_models import switch_stage
from nextscale.jobs.common.runtime.single_worker import LoneWorker, WorkerDiedError
from nextscale.jobs.common.runtime.unit_progress import JobCounter, tracking_unit

ALL_CORES = Resources()

TRIES = 5
"""The maximum number of times that a unit is started if its workers keep dying. After that, the run fails."""

TRIES_IF_COUNTED = 10_000
"""The maximum number of times that a unit is started if it handles worker crashes itself.

The limit is very high, because such a unit needs many restarts to isolate the records that crash workers.
"""

_POLL_SECONDS = 0.25
"""The interval at which a job with queued units asks the worker pool for more workers."""


@dataclass(frozen=True)
class Unit[P]:
    """A piece of work that is run and retried on its own.

    `name` is unique within the stage. `size` is the unit's weight in the progress bar.
    """

    name: str
    payload: P
    size: int = 1


@dataclass(frozen=True)
class _Success:
    """A finished unit's receipt, its time, and the number of records whose earlier results it reused.

    The receipt holds neither, because its bytes must not depend on the machine or on the home's history.
    """

    receipt: Receipt
    reused: int
    took: UnitTime


@dataclass(frozen=True)
class _Failure:
    """The traceback of a worker's error that is not a `UserError`."""

    trace: str


_DEATHS = (
    ray.exceptions.WorkerCrashedError,
    ray.exceptions.OutOfMemoryError,
    ray.exceptions.NodeDiedError,
    ray.exceptions.ActorDiedError,
    ray.exceptions.ActorUnavailableError,
)
_Outcome = _Success | UserError | _Failure
_Outcomes = Generator[tuple[Unit[Any], _Outcome]]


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
    with (
        JobCounter(output.uri, {unit.name: unit.size for unit in pending}, total, report, noun) as counter,
        # The generator is closed explicitly, because a traceback would keep a failed run's workers alive.
        closing(_outcomes(output, pending, work, resources, arguments, tries, worker_bytes)) as outcomes,
    ):
        for unit, outcome in outcomes:
            if isinstance(outcome, UserError):
                raise outcome
            if isinstance(outcome, _Failure):
                raise RuntimeError(f"unit {unit.name} failed in a worker\n{outcome.trace}")
            receipts[unit.name] = outcome.receipt
            reused += outcome.reused
            times.append(outcome.took)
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
) -> _Outcomes:
    """Start workers, and yield each pending unit with its receipt or error as soon as it finishes."""
    if not pending:
        return
    if len(pending) == 1 and not _needs_ray(resources):
        (unit,) = pending
        yield (
            unit,
            _run_without_ray(
                cloudpickle.dumps(partial(_do_alone, unit, output, work, arguments)), unit, tries
            ),
        )
        return
    _IDLE.take()  # Dropping the idle child process ends it. Ray's workers do the rest of this run.
    yield from _run_on_ray(output, pending, work, resources, arguments, tries, worker_bytes)


def _start_ahead(module: str) -> None:
    """Start the worker process of a single-unit stage early, to import `module` in the background."""
    if not _needs_ray(ALL_CORES):
        _IDLE.keep(_IDLE.take() or LoneWorker(module))


def _needs_ray(resources: Resources) -> bool:
    """Return whether even a single unit must run on Ray, because Ray is available or a GPU is needed."""
    wants_gpu = may_have_gpu() if resources.gpus is None else resources.gpus > 0
    return bool(ray.is_initialized() or wants_gpu or os.environ.get("RAY_ADDRESS"))


def _run_without_ray(call: bytes, unit: Unit[Any], tries: int) -> _Outcome:
    """Run a pickled unit in a child process without Ray, and return its receipt or error.

    After a success, the process is kept for the next stage, like an idle actor.

    Raises:
        UserError: workers keep dying on the unit.
        RuntimeError: a worker cannot start.
    """
    for _ in range(tries):
        with suppress(WorkerDiedError), ExitStack() as ending:
            worker = ending.enter_context(closing(_lone_worker()))
            outcome: _Outcome = worker.call(call)
            # A worker is only reused after a success, because a failure may have broken it.
            if isinstance(outcome, _Success):
                ending.pop_all()
                _IDLE.keep(worker)
            return outcome
    raise _make_death_error(unit, f"{tries} times", "this machine")


def _lone_worker() -> LoneWorker:
    """Return the idle child process if it is still alive, or else start a new one."""
    if (idle := _IDLE.take()) and idle.why_dead() is None:
        return idle
    if (printed := (worker := LoneWorker()).why_dead()) is not None:
        raise RuntimeError(f"a worker cannot start\n{printed}")
    return worker


def _run_on_ray(
    output: Output,
    pending: Sequence[Unit[Any]],
    work: Callable[..., Any],
    resources: Resources,
    arguments: tuple[Any, ...],
    tries: int,
    worker_bytes: int,
) -> _Outcomes:
    """Run the pending units on Ray tasks or actors, and yield each unit with its receipt or error."""
    ensure_ray()
    if resources.gpus is None:
        resources = resources.model_copy(update={"gpus": min(1.0, ray.cluster_resources().get("GPU", 0))})
    is_class = inspect.isclass(work)
    demand = _describe_demand(resources, is_class, worker_bytes)
    shared = ray.put((output, work, arguments) if is_class else work)
    # A task's process keeps its GPU memory until it exits, so it runs only one task that has a GPU.
    task = ray.remote(max_calls=1 if resources.gpus else 0)(_do)
    task = task.options(max_retries=tries - 1, **demand.shape.options)

    def submit(actor: Any, unit: Unit[Any]) -> Any:
        if actor is None:  # Tasks can reuse Ray's existing processes.
            return task.remote(unit, output, shared)
        return actor.do.options(max_task_retries=tries - 1).remote(unit, shared, demand.job, demand.stage)

    with waiting(), join_pool(demand.job):
        yield from _schedule(pending, demand, submit)


def _describe_demand(resources: Resources, is_class: bool, worker_bytes: int) -> Demand:
    """Return the kind and the number of the workers that a stage may use on the connected Ray."""
    gpus, limit = resources.gpus or 0, resources.workers or _default_workers(resources)
    room = workers_on(int(capacity("GPU")), gpus) if gpus else max(1, int(capacity("CPU")))
    shape = Shape(_StageActor if is_class else None, cpus=0 if gpus else 1, gpus=gpus)
    if worker_bytes and not (gpus or resources.workers):
        nodes = [node["Resources"] for node in ray.nodes() if node["Alive"]]
        share, memory = _fit_workers_to_memory(nodes, worker_bytes)
        shape, limit = shape._replace(memory=memory), min(limit, max(1, round(share * room)))
    # Starting an actor and importing torch takes longer than many small stages. On our own local Ray, nobody
    # else needs the cores, so actors reserve none and can stay alive for the next stage.
    if is_class and own_ray() and not gpus:
        shape, limit = Shape(_StageActor), min(limit, room)
    unreserved = 0 if gpus or shape.memory else worker_bytes
    fraction = unreserved and min(1 / limit, unreserved / ray.cluster_resources().get("memory", math.inf))
    return Demand(shape, resources.stage, limit, room, fraction)


def _schedule(
    pending: Sequence[Unit[Any]], demand: Demand, submit: Callable[[Any, Unit[Any]], Any]
) -> _Outcomes:
    """Start units on the workers that the pool lends, and yield each with its receipt or error.

    Args:
        pending: the units, in the order in which they should start.
        submit: a function that starts a unit on a worker, and returns a reference to its outcome.

    Raises:
        UserError: workers keep dying on a unit.
        RuntimeError: a worker or a unit cannot start.
    """
    queued, revoked = deque(pending), Counter[str]()
    running: dict[Any, tuple[Unit[Any], str]] = {}
    finished: list[Any] = []
    spare: list[str] = []
    lease = Lease({}, is_paused=False)
    try:
        while queued or running:
            raise_if_canceled()
            if queued or finished or spare:
                left = len(queued) + sum(name in lease.workers for _, name in running.values())
                lease = _exchange_workers(demand, left, spare, 0 if running else _POLL_SECONDS)
            for reference in finished:
                unit, name = running.pop(reference)
                # The pool ends the workers of a process that was suspended, which is not the unit's fault.
                if name not in lease.workers and revoked[unit.name] < TRIES and _has_died(reference):
                    revoked[unit.name] += 1
                    queued.appendleft(unit)
                else:
                    yield unit, _fetch(reference, unit)
            busy = {name for _, name in running.values()}
            spare = [name for name in lease.workers if name not in busy]
            while queued and spare and not lease.is_paused:
                unit, name = queued.popleft(), spare.pop(0)
                running[submit(lease.workers[name], unit)] = (unit, name)
            finished = []
            if running and ray.wait(list(running), timeout=0 if spare else _POLL_SECONDS)[0]:
                finished = ray.wait(list(running), num_returns=len(running), timeout=0)[0]
    finally:
        for reference in running:
            ray.cancel(reference)


def _exchange_workers(demand: Demand, units: int, returned: list[str], timeout: float) -> Lease:
    lease = call_pool(WorkerPool.exchange, demand, units, returned, timeout)
    if lease.error:
        raise RuntimeError(f"a worker cannot start\n{lease.error}")
    return lease


def _has_died(finished: Any) -> bool:
    """Return whether a unit has ended without an outcome."""
    try:
        ray.get(finished)
    except ray.exceptions.RayError:
        return True
    return False


def _fetch(finished: Any, unit: Unit[Any]) -> _Outcome:
    """Fetch a finished unit's receipt or error from Ray.

    Raises:
        UserError: the unit's workers died too often.
        RuntimeError: the unit could not start.
    """
    try:
        outcome: _Outcome = ray.get(finished)
    except _DEATHS as error:
        raise _make_death_error(unit, type(error).__name__, "Ray") from error
    except ray.exceptions.RayError as error:
        raise RuntimeError(f"unit {unit.name} cannot start\n{error}") from error
    return outcome


def _make_death_error(unit: Unit[Any], how: str, where: str) -> UserError:
    fix = "Check whether memory ran out, then run again"
    return UserError(f"workers died on unit {unit.name}: {how}", where, fix)


def _do(unit: Unit[Any], output: Output, work: Callable[[Unit[Any]], Receipt]) -> _Outcome:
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
            return _Success(receipt, running.reused, took)
    except Exception as error:
        explained = find_full_disk(error, output.uri) or error
        return explained if isinstance(explained, UserError) else _Failure(traceback.format_exc())


def _count_reserved_gpus() -> float:
    """Return the number of GPUs that this worker has reserved, which may be a fraction."""
    if not ray.is_initialized() or (context := ray.get_runtime_context()).worker.mode != ray.WORKER_MODE:
        return 0
    return float(context.get_assigned_resources().get("GPU", 0))


def _do_alone(
    unit: Unit[Any], output: Output, work: Callable[..., Any], arguments: tuple[Any, ...]
) -> _Outcome:
    """Run a stage's only unit in the child process, then free anything that it loaded, such as a model."""
    if not inspect.isclass(work):
        return _do(unit, output, work)
    outcome = (loaded := _StageActor()).do(unit, (output, work, arguments))
    loaded.unload()
    return outcome


class _StageActor:
    """A Ray actor that builds a stage's work object, such as a model, once and reuses it for all units."""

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
    ) -> _Outcome:
        """Run one unit, building the work object first if necessary.

        Every call includes the job, because a restarted actor has lost its state.
        """
        output, factory, arguments = job
        if job_name != self._job_name:
            self.unload(stage)
            self._job_name = job_name

        # The object is built inside `_do`, so that a failure to load is returned like any other error.
        def work(unit: Unit[Any]) -> Receipt:
            if self._work is None:
                self._work = factory(*arguments)
            return self._work(unit)

        return _do(unit, output, work)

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


class _IdleProcess:
    """The child process that waits between two stages. It exits when the last reference to it is dropped."""

    def __init__(self) -> None:
        self._worker: LoneWorker | None = None
        self._timer: threading.Timer | None = None

    def keep(self, worker: LoneWorker) -> None:
        """Keep a worker for `IDLE_SECONDS`."""
        if self._timer:
            self._timer.cancel()
        self._worker, self._timer = worker, threading.Timer(IDLE_SECONDS, self.take)
        self._timer.daemon = True
        self._timer.start()

    def take(self) -> LoneWorker | None:
        """Hand over the idle worker, or return None if there is none."""
        worker, self._worker = self._worker, None
        return worker


_IDLE = _IdleProcess()


def release_idle_workers() -> None:
    """End the workers that wait for the next stage, to free their memory for a long job in this process."""
    _IDLE.take()
    release_idle_actors()


def _default_workers(resources: Resources) -> int:
    """Return the default number of workers: one per core, or as many as fit on the GPUs.

    Cores and GPUs that the cluster may start on demand are included.

    Raises:
        UserError: there are too few GPUs for one worker, so Ray would wait for ever.
    """
    if not resources.gpus:
        return max(1, int(capacity("CPU")))
    if workers := workers_on(int(capacity("GPU")), resources.gpus):
        return workers
    what = f"a worker needs {resources.gpus:g} GPUs, more than Ray has"
    fix = "Set the stage's device to cpu, or set its number of workers if GPUs are added on demand"
    raise UserError(what, "recipe", fix)


def _fit_workers_to_memory(nodes: Sequence[Mapping[str, float]], worker_bytes: int) -> tuple[float, int]:
    """Return the fraction of cores that have enough memory for a worker, and the bytes to reserve per worker.

    The reservation never exceeds the memory of the largest node. Ray would otherwise wait for ever, and
    `worker_bytes` is only an estimate.
    """
    sizes = [(node["CPU"], node.get("memory", 0.0)) for node in nodes if node.get("CPU")]
    reserved = int(min(worker_bytes, max((memory for _, memory in sizes), default=0)))
    if not reserved:  # Nodes are started on demand, and Ray does not report their sizes in advance.
        return 1.0, 0
    fitting = sum(min(cores, memory // reserved) for cores, memory in sizes)
    return fitting / sum(cores for cores, _ in sizes), reserved


def _require_gpus(resources: Resources, target: str) -> None:
    """Check that Ray has the GPUs that a plug-in requests, since Ray would otherwise wait for ever.

    Raises:
        UserError: there are too few GPUs.
    """
    if resources.gpus:
        ensure_ray()
        if not workers_on(int(capacity("GPU")), resources.gpus):
            what = f"the plug-in asks for {resources.gpus:g} GPUs, and Ray has {capacity('GPU'):g}"
            raise UserError(
                what, target, "Set its `gpus` to 0, or set NEXTSCALE_MAX_GPUS if GPUs are added on demand"
            )


def workers_on(gpus: int, share: float) -> int:
    """Return how many workers fit on `gpus` GPUs if each worker needs `share` GPUs.

    A fractional share is never split across two GPUs.
    """
    return gpus * int(1 / share + 1e-6) if share < 1 else int(gpus / share)
