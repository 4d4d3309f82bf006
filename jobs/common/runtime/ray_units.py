"""Run units of work on Ray, which starts the workers and replaces lost ones.

Workers are Ray tasks, or actors if something such as a model must be loaded first. A job borrows its workers
from a `WorkerPool`, which passes them on from one drop to the next.

Ray Data could do the same work, but it ends its actors with each dataset, and so with each drop.
"""

from __future__ import annotations

import inspect
import math
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import ray

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.gpu_sharing import count_workers_per_gpu
from nextscale.infra.hardware.machines import local_gpus
from nextscale.infra.job import Resources
from nextscale.infra.launching.local_ray import capacity, ensure_ray, own_ray
from nextscale.infra.launching.pool_access import call_pool, join_pool
from nextscale.infra.launching.worker_pool import Demand, Lease, Shape, WorkerPool
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.system.turns import raise_if_canceled, waiting
from nextscale.jobs.common.runtime.unit_worker import (
    Outcome,
    Outcomes,
    StageActor,
    Unit,
    make_death_error,
    run_unit,
)

_POLL_SECONDS = 0.25
"""The interval at which a job with queued units asks the worker pool for more workers."""


_MAX_REVOCATIONS = 5
"""The number of times that a unit is queued again after the pool has ended its worker."""

_DEATHS = (
    ray.exceptions.WorkerCrashedError,
    ray.exceptions.OutOfMemoryError,
    ray.exceptions.NodeDiedError,
    ray.exceptions.ActorDiedError,
    ray.exceptions.ActorUnavailableError,
)


def run_on_ray(
    output: Output,
    pending: Sequence[Unit[Any]],
    work: Callable[..., Any],
    resources: Resources,
    arguments: tuple[Any, ...],
    tries: int,
    worker_bytes: int,
) -> Outcomes:
    """Run the pending units on Ray tasks or actors, and yield each unit with its receipt or error."""
    ensure_ray()
    if resources.gpus is None:
        resources = resources.model_copy(update={"gpus": _choose_gpu_fraction(resources, worker_bytes)})
    is_class = inspect.isclass(work)
    demand = _describe_demand(resources, is_class, worker_bytes)
    shared = ray.put((output, work, arguments) if is_class else work)
    # A task's process keeps its GPU memory until it exits, so it runs only one task that has a GPU.
    task = ray.remote(max_calls=1 if resources.gpus else 0)(run_unit)
    task = task.options(max_retries=tries - 1, **demand.shape.options)

    def submit(actor: Any, unit: Unit[Any]) -> Any:
        if actor is None:  # Tasks can reuse Ray's existing processes.
            return task.remote(unit, output, shared)
        return actor.do.options(max_task_retries=tries - 1).remote(unit, shared, demand.job, demand.stage)

    with waiting(), join_pool(demand.job):
        yield from _schedule(pending, demand, submit)


def _choose_gpu_fraction(resources: Resources, worker_bytes: int) -> float:
    """Return the GPUs of each worker of a stage that takes a GPU if there is one.

    Workers share a GPU if the recipe asks for more workers than there are GPUs. That needs this process's own
    Ray, because Ray does not know the memory of other cards.
    """
    found = ray.cluster_resources()
    gpus, workers = found.get("GPU", 0), resources.workers or 0
    if not (1 <= gpus < workers and worker_bytes and own_ray()):
        return float(min(1.0, gpus))
    card_bytes = min((gpu.gib for gpu in local_gpus()), default=0) * 2**30
    fitting = count_workers_per_gpu(card_bytes, found["CPU"] / gpus, found["memory"] / gpus, worker_bytes)
    return 1 / min(fitting, 1 << math.ceil(math.log2(workers / gpus)))


def _describe_demand(resources: Resources, is_class: bool, worker_bytes: int) -> Demand:
    """Return the kind and the number of the workers that a stage may use on the connected Ray."""
    gpus, limit = resources.gpus or 0, resources.workers or _default_workers(resources)
    room = workers_on(int(capacity("GPU")), gpus) if gpus else max(1, int(capacity("CPU")))
    shape = Shape(StageActor if is_class else None, cpus=0 if gpus else 1, gpus=gpus)
    if worker_bytes and not (gpus or resources.workers):
        nodes = [node["Resources"] for node in ray.nodes() if node["Alive"]]
        share, memory = _fit_workers_to_memory(nodes, worker_bytes)
        shape, limit = shape._replace(memory=memory), min(limit, max(1, round(share * room)))
    # Starting an actor and importing torch takes longer than many small stages. On our own local Ray, nobody
    # else needs the cores, so actors reserve none and can stay alive for the next stage.
    if is_class and own_ray() and not gpus:
        shape, limit = Shape(StageActor), min(limit, room)
    unreserved = 0 if gpus or shape.memory else worker_bytes
    fraction = unreserved and min(1 / limit, unreserved / ray.cluster_resources().get("memory", math.inf))
    return Demand(shape, resources.stage, limit, room, fraction)


def _schedule(
    pending: Sequence[Unit[Any]], demand: Demand, submit: Callable[[Any, Unit[Any]], Any]
) -> Outcomes:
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
                if (
                    name not in lease.workers
                    and revoked[unit.name] < _MAX_REVOCATIONS
                    and _has_died(reference)
                ):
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


def _fetch(finished: Any, unit: Unit[Any]) -> Outcome:
    """Fetch a finished unit's receipt or error from Ray.

    Raises:
        UserError: the unit's workers died too often.
        RuntimeError: the unit could not start.
    """
    try:
        outcome: Outcome = ray.get(finished)
    except _DEATHS as error:
        raise make_death_error(unit, type(error).__name__, "Ray") from error
    except ray.exceptions.RayError as error:
        raise RuntimeError(f"unit {unit.name} cannot start\n{error}") from error
    return outcome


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


def require_gpus(resources: Resources, target: str) -> None:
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
