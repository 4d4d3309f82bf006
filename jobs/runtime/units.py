"""Units of work over Ray: each unit is done once, by any worker, and leaves a receipt.

Ray starts workers and replaces lost ones: tasks, or actors if something has to be loaded first. Progress is
recorded in the receipts, not in Ray: a killed run resumes with the units that have none. A unit streams its
own records, so a run holds at most one unit per worker.

A stage with a single unit does not start a local Ray: one process of our own does the work.

Ray Data could do the same, but its workers idle between short units.
"""

from __future__ import annotations

import gc
import inspect
import os
import threading
import traceback
from collections import deque
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, TypeVar

import ray
from ray import cloudpickle

from nextscale.infra.errors import UserError
from nextscale.infra.gpu_presence import may_have_gpu
from nextscale.infra.job import Resources
from nextscale.infra.local_ray import capacity, ensure_ray, own_ray
from nextscale.infra.manifest import Output, Receipt
from nextscale.infra.preflight import require_version
from nextscale.infra.reporter import Reporter
from nextscale.jobs.runtime.single_worker import LoneWorker, WorkerDiedError
from nextscale.jobs.runtime.unit_progress import JobCounter, tracking_unit

P = TypeVar("P")

ALL_CORES = Resources()

TRIES = 5
"""How often a unit is started before the run fails, if its workers die."""

TRIES_IF_COUNTED = 10_000
"""The same for work that counts deaths itself, to set apart the records that cause them."""

IDLE_SECONDS = 300.0
"""How long the actors of a local Ray wait for the next stage before they give their memory back."""

MOST_IDLE = 8
"""How many of them wait. Their imports take memory, which a training on a large machine may need."""


@dataclass(frozen=True)
class Unit(Generic[P]):
    """A piece of work with a name, unique in its stage. `size` weighs it in the progress bar."""

    name: str
    payload: P
    size: int = 1


@dataclass(frozen=True)
class _Failure:
    """An error in a worker other than a `UserError`."""

    trace: str


_DEATHS = (
    ray.exceptions.WorkerCrashedError,
    ray.exceptions.OutOfMemoryError,
    ray.exceptions.NodeDiedError,
    ray.exceptions.ActorDiedError,
    ray.exceptions.ActorUnavailableError,
)
_Outcome = Receipt | UserError | _Failure
_Outcomes = Generator[tuple[Unit[Any], _Outcome], None, None]


@dataclass(frozen=True)
class _Worker:
    """Runs units: `submit` returns Ray's reference to the outcome."""

    submit: Callable[[Unit[Any]], Any]
    release: Callable[[], None]


def run_units(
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
    """Run every unit that has no receipt yet; return all receipts in the order of `units`.

    Args:
        output: where the work publishes; each unit's receipt follows its files.
        units: the work, with unique names.
        work: a function `unit -> Receipt`, or a class that is built once per worker from `arguments`
            (so a model is loaded once) and called with units.
        report: receives the progress, in `noun`. Work that is slow also reports within a unit, with
            `unit_progress.track`.
        resources: the number of workers, and the GPUs of each.
        arguments: for the constructor of the class.
        noun: what `Unit.size` counts.
        tries: how often a unit is started if its workers die.
        worker_bytes: the memory that a worker without a GPU needs. Unless their number is set, no machine
            gets more workers than it can hold.

    Raises:
        UserError: a unit raised it, or workers keep dying on a unit.
        RuntimeError: a unit failed otherwise, or could not start; includes the worker's traceback.
    """
    receipts = output.receipts()
    pending = [unit for unit in units if unit.name not in receipts]
    total = sum(unit.size for unit in units)
    with (
        JobCounter(output.uri, {unit.name: unit.size for unit in pending}, total, report, noun) as counter,
        # Closed explicitly: a traceback would keep the workers of a failed run alive.
        closing(_outcomes(output, pending, work, resources, arguments, tries, worker_bytes)) as outcomes,
    ):
        for unit, outcome in outcomes:
            if isinstance(outcome, UserError):
                raise outcome
            if isinstance(outcome, _Failure):
                raise RuntimeError(f"unit {unit.name} failed in a worker\n{outcome.trace}")
            receipts[unit.name] = outcome
            counter.finish_unit(unit.name)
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
    """Start workers, and yield the outcomes of pending units as they finish them."""
    if not pending:
        return
    if len(pending) == 1 and not _needs_ray(resources):
        (unit,) = pending
        yield unit, _alone(cloudpickle.dumps(partial(_do_alone, unit, output, work, arguments)), unit, tries)
        return
    _IDLE.take(_LONE)  # which ends it: Ray's workers do the rest of this run
    yield from _on_ray(output, pending, work, resources, arguments, tries, worker_bytes)


def _start_ahead(module: str) -> None:
    """For a stage that will have a single unit: its worker imports a module while the caller goes on."""
    if not _needs_ray(ALL_CORES):
        _IDLE.keep(_LONE, [_IDLE.take(_LONE) or LoneWorker(module)])


def _needs_ray(resources: Resources) -> bool:
    """Whether a Ray is there already, or must hand out GPUs."""
    wants_gpu = may_have_gpu() if resources.gpus is None else resources.gpus > 0
    return bool(ray.is_initialized() or wants_gpu or os.environ.get("RAY_ADDRESS"))


def _alone(call: bytes, unit: Unit[Any], tries: int) -> _Outcome:
    """Run a unit in a process that, like an actor, then waits for the next stage.

    Raises:
        UserError: workers keep dying on the unit.
        RuntimeError: a worker cannot start.
    """
    for _ in range(tries):
        with suppress(WorkerDiedError), ExitStack() as ending:
            worker = ending.enter_context(closing(_lone_worker()))
            outcome: _Outcome = worker.call(call)
            if isinstance(outcome, Receipt):  # after a failure, it may be broken
                ending.pop_all()
                _IDLE.keep(_LONE, [worker])
            return outcome
    raise _died(unit, f"{tries} times", "this machine")


def _lone_worker() -> LoneWorker:
    """A waiting worker that is still alive, else a new one."""
    waiting: LoneWorker | None = _IDLE.take(_LONE)
    if waiting and waiting.why_dead() is None:
        return waiting
    if (printed := (worker := LoneWorker()).why_dead()) is not None:
        raise RuntimeError(f"a worker cannot start\n{printed}")
    return worker


def _on_ray(
    output: Output,
    pending: Sequence[Unit[Any]],
    work: Callable[..., Any],
    resources: Resources,
    arguments: tuple[Any, ...],
    tries: int,
    worker_bytes: int,
) -> _Outcomes:
    ensure_ray()
    if resources.gpus is None:
        resources = resources.model_copy(update={"gpus": min(1.0, ray.cluster_resources().get("GPU", 0))})
    workers = min(resources.workers or _default_workers(resources), len(pending))
    options: dict[str, Any] = {"num_gpus": resources.gpus} if resources.gpus else {"num_cpus": 1}
    if worker_bytes and not (resources.gpus or resources.workers):
        nodes = [node["Resources"] for node in ray.nodes() if node["Alive"]]
        share, options["memory"] = _within_memory(nodes, worker_bytes)
        workers = min(workers, max(1, round(share * capacity("CPU"))))
    if not inspect.isclass(work):  # tasks can reuse Ray's existing processes
        task, shared = ray.remote(_do).options(max_retries=tries - 1, **options), ray.put(work)
        worker = _Worker(lambda unit: task.remote(unit, output, shared), lambda: None)
        yield from _schedule(pending, [worker] * workers, {})
        return
    job = ray.put((output, work, arguments))
    # Starting an actor and importing torch takes longer than many a small stage. Where nobody else needs
    # the cores, actors reserve none, and so can wait for the next stage.
    session = None if resources.gpus else own_ray()
    if session:
        workers, options = min(workers, _default_workers(resources)), {"num_cpus": 0}
    # Without retries of its own, an actor would fail the calls that come while it restarts.
    new = ray.remote(_Loaded).options(max_restarts=-1, max_task_retries=TRIES - 1, **options)
    actors = [_IDLE.take(session) or new.remote() for _ in range(workers)]

    def worker_of(actor: Any) -> _Worker:
        do = actor.do.options(max_task_retries=tries - 1)
        release = actor.unload.remote if session else partial(ray.kill, actor)
        return _Worker(lambda unit: do.remote(unit, job), release)

    starting = {one.unload.remote(): worker_of(one) for one in actors}
    try:
        yield from _schedule(pending, [], starting)
        if session:  # after a failure, an actor may be busy or broken
            for one in actors:
                one.unload.remote()
            _IDLE.keep(session, actors)
            actors = []
    finally:
        for one in actors:
            ray.kill(one)


def _schedule(pending: Sequence[Unit[Any]], free: list[_Worker], starting: dict[Any, _Worker]) -> _Outcomes:
    """Give the next unit to an idle worker; yield the outcomes.

    Workers that are no longer needed are released at once: one that died on a unit may need their place.

    Args:
        pending: the units, in starting order.
        free: idle workers.
        starting: workers that are not ready yet, by the reference that tells when they are. So no unit waits
            for an actor that has no core yet.

    Raises:
        UserError: workers keep dying on a unit.
        RuntimeError: a worker or a unit cannot start.
    """
    waiting = deque(pending)
    running: dict[Any, tuple[Unit[Any], _Worker]] = {}
    try:
        while waiting or running:
            while waiting and free:
                unit, worker = waiting.popleft(), free.pop()
                running[worker.submit(unit)] = (unit, worker)
            if not waiting:
                for worker in (*free, *starting.values()):
                    worker.release()
                free, starting = [], {}
            (finished,), _ = ray.wait([*running, *starting])
            if finished in starting:
                try:
                    ray.get(finished)
                except ray.exceptions.RayError as error:
                    raise RuntimeError(f"a worker cannot start\n{error}") from error
                free.append(starting.pop(finished))
            else:
                unit, worker = running.pop(finished)
                free.append(worker)
                yield unit, _fetch(finished, unit)
    finally:
        for left in running:
            ray.cancel(left)


def _fetch(finished: Any, unit: Unit[Any]) -> _Outcome:
    """The outcome of a unit.

    Raises:
        UserError: its workers died too often.
        RuntimeError: it could not start.
    """
    try:
        outcome: _Outcome = ray.get(finished)
    except _DEATHS as error:
        raise _died(unit, type(error).__name__, "Ray") from error
    except ray.exceptions.RayError as error:
        raise RuntimeError(f"unit {unit.name} cannot start\n{error}") from error
    return outcome


def _died(unit: Unit[Any], how: str, where: str) -> UserError:
    fix = "Check whether memory ran out, then run again"
    return UserError(f"workers died on unit {unit.name}: {how}", where, fix)


def _do(unit: Unit[Any], output: Output, work: Callable[[Unit[Any]], Receipt]) -> _Outcome:
    """Run one unit in a worker. Errors are returned as data, so that they arrive unchanged."""
    try:
        require_version()
        with tracking_unit(output.uri, unit.name, unit.size):
            return output.finish_unit(work(unit))
    except UserError as error:
        return error
    except Exception:
        return _Failure(traceback.format_exc())


def _do_alone(
    unit: Unit[Any], output: Output, work: Callable[..., Any], arguments: tuple[Any, ...]
) -> _Outcome:
    """Run the only unit of a stage, and free what it loaded."""
    if not inspect.isclass(work):
        return _do(unit, output, work)
    outcome = (loaded := _Loaded()).do(unit, (output, work, arguments))
    loaded.unload()
    return outcome


class _Loaded:
    """An actor that keeps what it loaded between the units of a stage."""

    def __init__(self) -> None:
        self._work: Callable[[Unit[Any]], Receipt] | None = None

    def do(self, unit: Unit[Any], job: tuple[Output, Callable[..., Any], tuple[Any, ...]]) -> _Outcome:
        """Run one unit. Each comes with its job, as an actor that died starts again with nothing."""
        output, factory, arguments = job

        def work(unit: Unit[Any]) -> Receipt:  # inside `_do`, a failure to load is returned like any other
            if self._work is None:
                self._work = factory(*arguments)
            return self._work(unit)

        return _do(unit, output, work)

    def unload(self) -> None:
        """Free what was loaded. Every stage begins with this call, which tells when the actor runs."""
        if self._work is not None:
            self._work = None
            gc.collect()


class _Idle:
    """Actors between stages, by their Ray's session, or a lone worker. Each ends with its last reference."""

    def __init__(self) -> None:
        self._actors: dict[str | None, list[Any]] = {}
        self._timer: threading.Timer | None = None

    def keep(self, session: str, actors: Sequence[Any]) -> None:
        """Keep up to `MOST_IDLE` actors for `IDLE_SECONDS`."""
        if self._timer:
            self._timer.cancel()
        self._actors[session] = [*self._actors.get(session, []), *actors][-MOST_IDLE:]
        self._timer = threading.Timer(IDLE_SECONDS, self._actors.clear)
        self._timer.daemon = True
        self._timer.start()

    def take(self, session: str | None) -> Any | None:
        """An actor of this session, if one is waiting."""
        try:
            return self._actors[session].pop()
        except LookupError:
            return None


_IDLE = _Idle()
_LONE = "without Ray"
"""In place of a session."""


def _default_workers(resources: Resources) -> int:
    """One worker per core, or per share of a GPU, that the cluster has or may start.

    Raises:
        UserError: there are too few GPUs, and Ray would wait for them.
    """
    if not resources.gpus:
        return max(1, int(capacity("CPU")))
    if workers := workers_on(int(capacity("GPU")), resources.gpus):
        return workers
    what = f"a worker needs {resources.gpus:g} GPUs, more than Ray has"
    raise UserError(what, "recipe", "Set its device to cpu, or its workers if GPUs are added on demand")


def _within_memory(nodes: Sequence[Mapping[str, float]], worker_bytes: int) -> tuple[float, int]:
    """The share of the cores that have memory for a worker, and the bytes that Ray reserves for each.

    Those are never more than the largest node has: Ray would wait for ever, and the need is an estimate.
    """
    sizes = [(node["CPU"], node.get("memory", 0.0)) for node in nodes if node.get("CPU")]
    reserved = int(min(worker_bytes, max((memory for _, memory in sizes), default=0)))
    if not reserved:  # nodes come on demand, in sizes that Ray does not tell
        return 1.0, 0
    fitting = sum(min(cores, memory // reserved) for cores, memory in sizes)
    return fitting / sum(cores for cores, _ in sizes), reserved


def _require_gpus(resources: Resources, target: str) -> None:
    """Refuse a plug-in that asks for GPUs where there are too few: Ray would wait for them.

    Raises:
        UserError: it does.
    """
    if resources.gpus:
        ensure_ray()
        if not workers_on(int(capacity("GPU")), resources.gpus):
            what = f"it asks for {resources.gpus:g} GPUs, and Ray has {capacity('GPU'):g}"
            raise UserError(
                what, target, "Set its `gpus` to 0, or set NEXTSCALE_MAX_GPUS if they come on demand"
            )


def workers_on(gpus: int, share: float) -> int:
    """How many workers that need a share of a GPU, or several GPUs, have room. No share is split over two."""
    return gpus * int(1 / share + 1e-6) if share < 1 else int(gpus / share)
