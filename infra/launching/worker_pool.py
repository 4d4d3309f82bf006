"""Lend workers to the jobs that run at the same time, so that a loaded model serves one drop after another.

Ray places the workers. The pool only decides which job has which worker:

- A free worker goes to the oldest job of the stage whose models it holds, or else to the oldest job.
- A stage's number of workers is a limit for all of its drops together.
- A job can go on with a single worker, and an idle worker gives up resources that a job lacks. Jobs that
  together need more than the cluster has therefore take turns.

`pool_access.py` describes where the pool lives.
"""

from __future__ import annotations

import threading
import time
import uuid
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cache
from typing import Any, NamedTuple

import ray

IDLE_SECONDS = 300.0
"""The number of seconds that idle local workers wait for the next stage before they exit to free memory."""

MOST_IDLE = 8
"""The maximum number of idle actors without a model that are kept for the next stage.

Their imported modules take memory, which a training on a large machine may need.
"""

HOLD_SECONDS = 30.0
"""The number of seconds for which an idle worker keeps its models, and any core or GPU that it reserves."""

GRACE_SECONDS = 2.0
"""The number of seconds after which an idle worker gives up a resource that a job lacks."""

PAUSE_SECONDS = 30.0
"""The number of seconds for which no unit starts after a training has asked for room."""

_START_RETRIES = 4

_make_remote: Any = cache(ray.remote)


class Shape(NamedTuple):
    """The kind of a worker: its actor class, or None for a Ray task, and the resources that it reserves."""

    actor_class: type | None
    cpus: float = 0
    gpus: float = 0
    memory: int = 0

    @property
    def options(self) -> dict[str, Any]:
        """The reservation as options of a Ray task or actor."""
        device = {"num_gpus": self.gpus} if self.gpus else {"num_cpus": self.cpus}
        return device | ({"memory": self.memory} if self.memory else {})

    @property
    def reserved(self) -> dict[str, float]:
        """The reservation by Ray's resource names. Ray also gives one core to a worker with a GPU."""
        amounts = {"CPU": 1 if self.gpus else self.cpus, "GPU": self.gpus, "memory": self.memory}
        return {name: amount for name, amount in amounts.items() if amount}


@dataclass(frozen=True)
class Demand:
    """One job's description of the workers that it can use."""

    shape: Shape
    stage: str | None
    """The job's `Resources.stage`. With None, the job's models are unloaded when it returns a worker."""
    limit: int
    """The maximum number of workers of the whole stage."""
    capacity: int
    """The number of workers of this shape that fit on the cluster."""
    memory_fraction: float = 0.0
    """The fraction of the cluster's memory that a worker takes without reserving it in Ray."""
    job: str = field(default_factory=lambda: uuid.uuid4().hex)


class Lease(NamedTuple):
    """The pool's answer to a job."""

    workers: dict[str, Any]
    """All workers that the job has now, by name: an actor's handle, or None for the right to run one task."""
    is_paused: bool
    """Whether a training waits for room, so that the job must return its workers as they finish."""
    error: str = ""
    """The reason why a worker for this job could not start."""


@dataclass(eq=False)
class _Worker:
    demand: Demand
    """The demand for which the worker was started or last lent."""
    actor: Any = None
    has_models: bool = False
    idle_since: float = field(default_factory=time.monotonic)
    name: str = field(default_factory=lambda: uuid.uuid4().hex)


@dataclass
class _Job:
    demand: Demand
    units: int = 0
    workers: dict[str, _Worker] = field(default_factory=dict)
    error: str = ""
    silent_rounds: int = 0

    @property
    def stage(self) -> tuple[str, Shape]:
        return self.demand.stage or self.demand.job, self.demand.shape

    def count_wanted(self, lent_to_stage: int) -> int:
        return max(0, min(self.units - len(self.workers), self.demand.limit - lent_to_stage))


class WorkerPool:
    """The workers of all running jobs. It is thread-safe, and its host must call `maintain` regularly."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._jobs: dict[str, _Job] = {}
        self._idle: list[_Worker] = []
        self._starting: dict[Any, _Worker] = {}
        """The actors that Ray has yet to start, each by a reference that resolves when it is ready."""
        self._paused_until = 0.0

    def exchange(self, demand: Demand, units: int, returned: Collection[str], timeout: float) -> Lease:
        """Take back some workers of a job that has `units` unfinished units, and lend it what it can get.

        If the job has no worker, this waits up to `timeout` seconds for one.
        """
        with self._changed:
            job = self._jobs.setdefault(demand.job, _Job(demand))
            has_changed, job.units, job.silent_rounds = returned or units != job.units, units, 0
            for name in job.workers.keys() & set(returned):
                self._take_back(job.workers.pop(name))
            if self._collect_started() or has_changed:
                self._lend()
            self._changed.wait_for(lambda: job.workers or job.error, timeout)
            return Lease({name: one.actor for name, one in job.workers.items()}, self._is_paused(), job.error)

    def leave(self, name: str, has_failed: bool) -> None:
        """Take back all workers of a job. After a failure, they may be busy or broken, and are ended."""
        with self._changed:
            job = self._jobs.pop(name, None)
            for worker in job.workers.values() if job else ():
                if not has_failed:
                    self._take_back(worker)
                elif worker.actor:
                    ray.kill(worker.actor)
            self._lend()

    def release_idle(self, keep_processes: bool) -> None:
        """Free the models and resources of all idle workers, and optionally the remaining processes too."""
        with self._changed:
            for worker in list(self._idle):
                self._retire(worker, keep_processes)

    def make_room(self, missing: Mapping[str, float]) -> None:
        """Pause all jobs and free their resources, if these cover what a waiting training is `missing`."""
        with self._changed:
            counts = self._count_actors().items()
            held = {name: sum(one.reserved.get(name, 0) * count for one, count in counts) for name in missing}
            if self._jobs and all(held[name] + 1e-3 >= amount for name, amount in missing.items()):
                self._paused_until = time.monotonic() + PAUSE_SECONDS
                self._lend()
            if self._is_paused() or not self._jobs:
                self.release_idle(keep_processes=True)

    def keep_alive(self, name: str) -> None:
        """Record that a job's process is still running."""
        if job := self._jobs.get(name):
            job.silent_rounds = 0

    def is_empty(self) -> bool:
        """Return whether the pool has neither a job nor a worker."""
        return not (self._jobs or self._idle or self._starting)

    def maintain(self, max_silent_rounds: float) -> None:
        """Retire the workers that have been idle for too long, and end the workers of silent jobs.

        Silence is counted in calls of this method, so that no job is blamed if the pool itself has stalled.
        """
        with self._changed:
            needs = {one.demand.shape for one in self._starting.values()}
            needs |= {job.demand.shape for job in self._jobs.values() if not job.demand.shape.actor_class}
            needs = needs if any(one.has_models or one.demand.shape.reserved for one in self._idle) else set()
        free = ray.available_resources() if needs else {}
        lacking = {name for one in needs for name, need in one.reserved.items() if free.get(name, 0) < need}
        with self._changed:
            now = time.monotonic()
            for name, job in list(self._jobs.items()):
                job.silent_rounds += 1
                if job.silent_rounds > max_silent_rounds:
                    self.leave(name, has_failed=True)
            self._collect_started()
            self._lend()
            counts = self._count_actors()
            for worker in list(self._idle):
                shape, seconds = worker.demand.shape, now - worker.idle_since
                # A model on a GPU is worth more than the one core that its worker holds.
                held = {"GPU"} if shape.gpus else set(shape.reserved)
                # With more actors than fit, an actor that restarts after a crash may be waiting for room.
                is_in_the_way = lacking & held or counts[shape] > worker.demand.capacity
                if seconds > min(IDLE_SECONDS, GRACE_SECONDS if is_in_the_way else HOLD_SECONDS):
                    self._retire(worker, keep_process=seconds < IDLE_SECONDS)
            if not self._jobs:
                for worker in [one for one in self._idle if not one.has_models][:-MOST_IDLE]:
                    self._retire(worker, keep_process=False)

    def _is_paused(self) -> bool:
        return time.monotonic() < self._paused_until

    def _count_actors(self) -> Counter[Shape]:
        counts = Counter(one.demand.shape for one in (*self._idle, *self._starting.values()))
        for job in self._jobs.values():
            counts[job.demand.shape] += len(job.workers)
        return counts

    def _take_back(self, worker: _Worker) -> None:
        if worker.actor is None:
            return
        worker.has_models, worker.idle_since = worker.demand.stage is not None, time.monotonic()
        # CUDA's context and cache would stay on a GPU that the next job may use without asking Ray.
        if worker.demand.shape.gpus and not worker.has_models:
            ray.kill(worker.actor)
            return
        worker.actor.unload.remote(worker.demand.stage)
        self._idle.append(worker)

    def _retire(self, worker: _Worker, keep_process: bool) -> None:
        """Free an idle worker's models and resources. Only an actor that reserves nothing can stay alive."""
        if worker.demand.shape.reserved or not keep_process:
            self._idle.remove(worker)
            ray.kill(worker.actor)
        elif worker.has_models:
            worker.has_models = False
            worker.actor.unload.remote()

    def _collect_started(self) -> bool:
        """Make the actors that have become ready available, and return whether there were any."""
        waiting = list(self._starting)
        ready = ray.wait(waiting, num_returns=len(waiting), timeout=0)[0] if waiting else []
        for reference in ready:
            worker = self._starting.pop(reference)
            try:
                ray.get(reference)
            except ray.exceptions.RayError as error:
                ray.kill(worker.actor)
                if job := self._jobs.get(worker.demand.job):
                    job.error = str(error)
            else:
                worker.idle_since = time.monotonic()
                self._idle.append(worker)
        return bool(ready)

    def _lend(self) -> None:
        """Give the idle workers to the jobs, and ask Ray for exactly the actors that are still missing."""
        jobs = [] if self._is_paused() else [job for job in self._jobs.values() if not job.error]
        lent, counts, unclaimed = Counter[tuple[str, Shape]](), self._count_actors(), dict(self._starting)
        for job in jobs:
            lent[job.stage] += len(job.workers)
        for job in jobs:
            loaded = [one for one in self._find_idle(job, True) if one.demand.stage == job.demand.stage]
            for worker in loaded[: job.count_wanted(lent[job.stage])]:
                self._give(job, worker)
                lent[job.stage] += 1
        for job in jobs:
            lent[job.stage] += self._supply(job, job.count_wanted(lent[job.stage]), counts, unclaimed)
        for reference, worker in unclaimed.items():
            if worker.demand.shape.reserved:
                ray.kill(self._starting.pop(reference).actor)

    def _supply(self, job: _Job, wanted: int, counts: Counter[Shape], unclaimed: dict[Any, _Worker]) -> int:
        """Give or order up to `wanted` workers for a job, and return their number.

        Args:
            counts: the number of actors of each shape, which is updated.
            unclaimed: the starting actors on which no job counts yet, which is updated.
        """
        demand, shape, ordered = job.demand, job.demand.shape, 0
        coming = [reference for reference, one in unclaimed.items() if one.demand.shape == shape]
        empty, loaded = (self._find_idle(job, has_models) for has_models in (False, True))
        for number in range(wanted):
            if not self._free_memory(demand.memory_fraction, ordered + 1):
                return number
            can_order = coming or counts[shape] < max(demand.capacity, demand.limit)
            # Another stage's models are replaced only if there is no room for one more actor.
            if demand.memory_fraction:  # Freeing memory may have retired idle workers.
                empty, loaded = (self._find_idle(job, has_models) for has_models in (False, True))
            idle = empty or ([] if can_order else loaded)
            if idle or not shape.actor_class:
                self._give(job, idle.pop(0) if idle else _Worker(demand))
                continue
            if not can_order:
                return number
            ordered += 1
            if coming:
                del unclaimed[coming.pop(0)]
            else:
                self._start_actor(demand)
                counts[shape] += 1
        return wanted

    def _give(self, job: _Job, worker: _Worker) -> None:
        if worker.actor:
            self._idle.remove(worker)
        job.workers[worker.name], worker.demand = worker, job.demand
        self._changed.notify_all()

    def _find_idle(self, job: _Job, has_models: bool) -> list[_Worker]:
        """Return the idle workers that suit a job, with the most recently used first."""
        shape = job.demand.shape
        return [one for one in self._idle[::-1] if one.demand.shape == shape and one.has_models == has_models]

    def _free_memory(self, fraction: float, workers: int) -> bool:
        """Return whether more workers fit beside the busy ones, and unload idle models to make them fit."""
        if not fraction:
            return True
        busy = sum(len(job.workers) * job.demand.memory_fraction for job in self._jobs.values())
        if (left := 1.000001 - busy - workers * fraction) < 0:
            return False
        for worker in [one for one in self._idle[::-1] if one.has_models and one.demand.memory_fraction]:
            if (left := left - worker.demand.memory_fraction) < 0:
                self._retire(worker, keep_process=True)
        return True

    def _start_actor(self, demand: Demand) -> None:
        # Without `max_task_retries`, an actor would fail the calls that arrive while it restarts.
        options = {"max_restarts": -1, "max_task_retries": _START_RETRIES, **demand.shape.options}
        actor = _make_remote(demand.shape.actor_class).options(**options).remote()
        self._starting[actor.unload.remote()] = _Worker(demand, actor)
