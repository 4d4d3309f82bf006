"""Units of work over Ray: each unit is done once, by any worker, and leaves a receipt.

Ray starts workers and replaces lost ones: tasks, or actors if something has to be loaded first. Progress is
recorded in the receipts, not in Ray: a killed run resumes with the units that have none. A unit streams its
own records, so a run holds at most one unit per worker.

Ray Data could do the same, but its workers idle between short units.
"""

from __future__ import annotations

import inspect
import traceback
from collections import deque
from collections.abc import Callable, Generator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, Generic, TypeVar

import ray

from nextscale.infra.errors import UserError
from nextscale.infra.job import Resources
from nextscale.infra.local_ray import capacity, ensure_ray
from nextscale.infra.manifest import Output, Receipt
from nextscale.infra.preflight import require_version
from nextscale.infra.reporter import Reporter

P = TypeVar("P")

ALL_CORES = Resources()

TRIES = 5
"""How often a unit is started before the run fails, if its workers die."""

TRIES_IF_COUNTED = 10_000
"""The same for work that counts deaths itself, to set apart the records that cause them."""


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
) -> list[Receipt]:
    """Run every unit that has no receipt yet; return all receipts in the order of `units`.

    Args:
        output: where the work publishes; each unit's receipt follows its files.
        units: the work, with unique names.
        work: a function `unit -> Receipt`, or a class that is built once per worker from `arguments`
            (so a model is loaded once) and called with units.
        report: receives the progress, in `noun`.
        resources: the number of workers, and the GPUs of each.
        arguments: for the constructor of the class.
        noun: what `Unit.size` counts.
        tries: how often a unit is started if its workers die.

    Raises:
        UserError: a unit raised it, or workers keep dying on a unit.
        RuntimeError: a unit failed otherwise, or could not start; includes the worker's traceback.
    """
    receipts = output.receipts()
    pending = [unit for unit in units if unit.name not in receipts]
    total = sum(unit.size for unit in units)
    done = total - sum(unit.size for unit in pending)
    report.progress(done, total, noun)
    # Closed explicitly: a traceback would keep the workers of a failed run alive.
    with closing(_outcomes(output, pending, work, resources, arguments, tries)) as outcomes:
        for unit, outcome in outcomes:
            if isinstance(outcome, UserError):
                raise outcome
            if isinstance(outcome, _Failure):
                raise RuntimeError(f"unit {unit.name} failed in a worker\n{outcome.trace}")
            receipts[unit.name] = outcome
            done += unit.size
            report.progress(done, total, noun)
    return [receipts[unit.name] for unit in units]


def _outcomes(
    output: Output,
    pending: Sequence[Unit[Any]],
    work: Callable[..., Any],
    resources: Resources,
    arguments: tuple[Any, ...],
    tries: int,
) -> _Outcomes:
    """Start workers, and yield the outcomes of pending units as they finish them."""
    if not pending:
        return
    ensure_ray()
    if resources.gpus is None:
        resources = resources.model_copy(update={"gpus": min(1.0, ray.cluster_resources().get("GPU", 0))})
    workers = min(resources.workers or _default_workers(resources), len(pending))
    options: dict[str, Any] = {"num_gpus": resources.gpus} if resources.gpus else {"num_cpus": 1}
    if not inspect.isclass(work):  # tasks can reuse Ray's existing processes
        task, shared = ray.remote(_do).options(max_retries=tries - 1, **options), ray.put(work)
        worker = _Worker(lambda unit: task.remote(unit, output, shared), lambda: None)
        yield from _schedule(pending, [worker] * workers, {})
        return
    actor = ray.remote(_Loaded).options(max_restarts=-1, max_task_retries=tries - 1, **options)
    actors = [actor.remote(output, work, arguments) for _ in range(workers)]
    starting = {one.ready.remote(): _Worker(one.do.remote, partial(ray.kill, one)) for one in actors}
    try:
        yield from _schedule(pending, [], starting)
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
        what = f"workers died on unit {unit.name}: {type(error).__name__}"
        raise UserError(what, "Ray", "Check whether memory ran out, then run again") from error
    except ray.exceptions.RayError as error:
        raise RuntimeError(f"unit {unit.name} cannot start\n{error}") from error
    return outcome


def _do(unit: Unit[Any], output: Output, work: Callable[[Unit[Any]], Receipt]) -> _Outcome:
    """Run one unit in a worker. Errors are returned as data, so that they arrive unchanged."""
    try:
        require_version()
        return output.finish_unit(work(unit))
    except UserError as error:
        return error
    except Exception:
        return _Failure(traceback.format_exc())


class _Loaded:
    """An actor that keeps what it loaded between units."""

    def __init__(self, output: Output, factory: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        self._output = output
        self._factory = factory
        self._arguments = arguments

    def ready(self) -> None:
        """Return once the actor runs."""

    def do(self, unit: Unit[Any]) -> _Outcome:
        """Run one unit."""
        # Loaded inside `_do` and not in __init__, so that a failure to load is returned like any other.
        return _do(unit, self._output, lambda unit: self._work(unit))

    @cached_property
    def _work(self) -> Callable[[Unit[Any]], Receipt]:
        work: Callable[[Unit[Any]], Receipt] = self._factory(*self._arguments)
        return work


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


def workers_on(gpus: int, share: float) -> int:
    """How many workers that need a share of a GPU, or several GPUs, have room. No share is split over two."""
    return gpus * int(1 / share + 1e-6) if share < 1 else int(gpus / share)
