"""Run units of work in child processes of this one, without Ray.

The units cannot run in this process, which must survive a record that crashes its decoder. The children stay
for the next stage, like Ray's idle actors, so that they import their modules only once.
"""

from __future__ import annotations

import inspect
import pickle
import threading
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import cloudpickle

from nextscale.infra.hardware.allocator import keep_freed_memory
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.runtime.single_worker import LoneWorker, WorkerDiedError, wait_for_any
from nextscale.jobs.common.runtime.unit_worker import (
    Outcome,
    Outcomes,
    StageActor,
    Success,
    Unit,
    make_death_error,
    run_unit,
)

_IDLE_SECONDS = 300.0

_KEPT_BYTES = 64 << 20
"""The freed memory that a worker keeps, which is enough for the images of one unit."""

_START_ATTEMPTS = 3
"""The number of times that a worker is started before its death counts as a fault of the installation."""

_ACTORS: list[StageActor] = []
"""The state of this process while it is the worker of a stage that loads something, such as a model."""


class IdleChildren:
    """The child processes that wait between two stages. Each exits when its last reference is dropped."""

    def __init__(self) -> None:
        self._workers: list[LoneWorker] = []
        self._timer: threading.Timer | None = None

    def keep(self, workers: list[LoneWorker]) -> None:
        """Keep workers for some minutes."""
        if self._timer:
            self._timer.cancel()
        self._workers, self._timer = workers, threading.Timer(_IDLE_SECONDS, self.take)
        self._timer.daemon = True
        self._timer.start()

    def take(self) -> list[LoneWorker]:
        """Hand over the idle workers."""
        workers, self._workers = self._workers, []
        return workers


IDLE_CHILDREN = IdleChildren()


def run_in_children(
    output: Output,
    pending: Sequence[Unit[Any]],
    work: Callable[..., Any],
    arguments: tuple[Any, ...],
    tries: int,
    limit: int,
) -> Outcomes:
    """Run the units in at most `limit` child processes, and yield each unit with its receipt or error.

    Raises:
        UserError: workers keep dying on a unit.
        RuntimeError: a worker cannot start.
    """
    queued, deaths, idle = deque(pending), Counter[str](), IDLE_CHILDREN.take()
    job = cloudpickle.dumps((output, work, arguments))
    idle = [one for one in idle if one.why_dead() is None]
    running: dict[LoneWorker, Unit[Any]] = {}
    try:
        while queued or running:
            count = min(len(queued), limit - len(running))
            idle += _start_workers(count - len(idle))
            for _ in range(count):
                # The first workers have served the most stages, and so have imported the most modules.
                worker, unit = idle.pop(0), queued.popleft()
                running[worker] = unit
                worker.send(cloudpickle.dumps(partial(run_in_child, unit, job)))
            worker = wait_for_any(running)
            outcome, unit = _receive_outcome(worker), running.pop(worker)
            if isinstance(outcome, Success):
                idle.insert(0, worker)
            else:  # A failure may have broken the worker.
                worker.close()
            if outcome is not None:
                yield unit, outcome
                continue
            deaths[unit.name] += 1
            if deaths[unit.name] >= tries:
                raise make_death_error(unit, f"{tries} times", "this machine")
            queued.appendleft(unit)
    finally:
        for worker in running:
            worker.close()
        for worker in idle if inspect.isclass(work) else ():
            with suppress(WorkerDiedError):
                worker.call(pickle.dumps(_unload))
        IDLE_CHILDREN.keep(idle)


def _receive_outcome(worker: LoneWorker) -> Outcome | None:
    """Return the outcome of a worker's unit, or None if the worker has died."""
    try:
        outcome: Outcome = worker.receive()
    except WorkerDiedError:
        return None
    return outcome


def _start_workers(count: int) -> list[LoneWorker]:
    """Start workers, and replace any that die while they start, as when the machine is short of memory."""
    workers: list[LoneWorker] = []
    for _ in range(_START_ATTEMPTS):
        started = [LoneWorker() for _ in range(count - len(workers))]
        deaths = {one: printed for one in started if (printed := one.why_dead()) is not None}
        workers += [one for one in started if one not in deaths]
        if not deaths:
            return workers
    raise RuntimeError(f"a worker cannot start\n{deaths.popitem()[1]}")


def run_in_child(unit: Unit[Any], job: bytes) -> Outcome:
    """Run one unit of a pickled job in a child process. A class is instantiated only for the first unit."""
    keep_freed_memory(_KEPT_BYTES)
    output, work, arguments = pickle.loads(job)
    if not inspect.isclass(work):
        return run_unit(unit, output, work)
    _ACTORS[:] = _ACTORS or [StageActor()]
    return _ACTORS[0].do(unit, (output, work, arguments))


def _unload() -> None:
    while _ACTORS:
        _ACTORS.pop().unload()
