"""Find the `WorkerPool` of the connected Ray, and keep that pool maintained.

On a Ray that this process has started, the pool is an object in this process. On a cluster, each job may have
its own process, so the pool is a named actor on the head node. That actor ends the workers of a job that was
killed, and ends itself when it has had nothing to do for a while.
"""

from __future__ import annotations

import atexit
import math
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Concatenate

import ray

from nextscale.infra.launching.local_ray import has_lost_own_ray, own_ray
from nextscale.infra.launching.worker_pool import HOLD_SECONDS, WorkerPool
from nextscale.infra.outputs.manifest import digest
from nextscale.infra.preflight import own_version

SILENCE_SECONDS = 20.0
"""The time without a call after which a job on a cluster counts as killed, and loses its workers."""

_NAMESPACE = "nextscale-workers"
_MAINTENANCE_SECONDS = 0.2
_HEAD = "node:__internal_head__"
_MAX_CALLERS = 256
_ATTEMPTS = 5


class _LocalPool(WorkerPool):
    """The pool of a Ray that belongs to this process. Its workers end with that Ray."""

    def __init__(self, session: str) -> None:
        super().__init__()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._keep_maintaining, args=(session,), daemon=True)
        self._thread.start()
        atexit.register(self.close)

    def close(self) -> None:
        """Stop the maintenance, because a call to a Ray that is shutting down would start a new one."""
        self._closed.set()
        self._thread.join(1)

    def _keep_maintaining(self, session: str) -> None:
        while not self._closed.wait(_MAINTENANCE_SECONDS):
            if self.is_empty() or not ray.is_initialized() or own_ray() != session:
                continue
            with suppress(ray.exceptions.RayError):
                self.maintain(math.inf)


class _ClusterPool(WorkerPool):
    """The pool of a shared Ray, as a detached actor. Its workers end with it."""

    def __init__(self) -> None:
        super().__init__()
        actor = ray.get_runtime_context().current_actor
        threading.Thread(target=self._keep_maintaining, args=(actor,), daemon=True).start()

    def _keep_maintaining(self, actor: Any) -> None:
        last_use = time.monotonic()
        try:
            while time.monotonic() - last_use < HOLD_SECONDS:
                time.sleep(_MAINTENANCE_SECONDS)
                with suppress(ray.exceptions.RayError):
                    self.maintain(SILENCE_SECONDS / _MAINTENANCE_SECONDS)
                last_use = last_use if self.is_empty() else time.monotonic()
        finally:
            ray.kill(actor)


_lock = threading.Lock()
_local_pools: dict[str, _LocalPool] = {}
_cluster_pools: dict[tuple[str, str], Any] = {}


def call_pool[**Arguments, Result](
    method: Callable[Concatenate[WorkerPool, Arguments], Result],
    *arguments: Arguments.args,
    **keywords: Arguments.kwargs,
) -> Result:
    """Call a method of the connected Ray's pool. A pool that is missing or has died is created.

    Raises:
        RuntimeError: the pool's actor cannot start.
    """
    if session := own_ray():
        with _lock:
            for ended in _local_pools.keys() - {session}:
                _local_pools.pop(ended).close()
            pool = _local_pools[session] = _local_pools.get(session) or _LocalPool(session)
        return method(pool, *arguments, **keywords)
    context = ray.get_runtime_context()
    connection = context.get_session_name(), context.get_job_id()
    for attempt in range(_ATTEMPTS):
        time.sleep(attempt)
        with _lock:
            actor = _cluster_pools[connection] = _cluster_pools.get(connection) or _open_cluster_pool()
        try:
            result: Result = ray.get(getattr(actor, method.__name__).remote(*arguments, **keywords))
            return result
        except ray.exceptions.RayActorError as error:
            _cluster_pools.pop(connection, None)
            reason = str(error)
    raise RuntimeError(f"a worker cannot start\n{reason}")


def release_idle_actors(keep_processes: bool = False) -> None:
    """Call `WorkerPool.release_idle` on every pool. This starts neither Ray nor a pool."""
    _call_existing_pools(WorkerPool.release_idle, keep_processes)


def make_room_for_training(missing: Mapping[str, float]) -> None:
    """Call `WorkerPool.make_room` on every pool."""
    _call_existing_pools(WorkerPool.make_room, missing)


@contextmanager
def join_pool(job: str) -> Iterator[None]:
    """Keep a job's workers during a block, even if the block's thread stalls, and then return them."""
    ended, has_failed = threading.Event(), True

    def send_heartbeats() -> None:
        while not ended.wait(SILENCE_SECONDS / 10):
            with suppress(RuntimeError, ray.exceptions.RayError):  # The job's own next call reports this.
                call_pool(WorkerPool.keep_alive, job)

    if not own_ray():
        threading.Thread(target=send_heartbeats, name="pool-heartbeat", daemon=True).start()
    try:
        yield
        has_failed = False
    finally:
        ended.set()
        if not has_lost_own_ray():
            call_pool(WorkerPool.leave, job, has_failed)


def _call_existing_pools(method: Callable[..., None], *arguments: Any) -> None:
    if not ray.is_initialized() or has_lost_own_ray():
        return
    if session := own_ray():
        if session in _local_pools:
            method(_local_pools[session], *arguments)
        return
    named: list[Any] = ray.util.list_named_actors(all_namespaces=True)
    for name in (one["name"] for one in named if one["namespace"] == _NAMESPACE):
        with suppress(ValueError, ray.exceptions.RayError):  # The pool may be ending.
            call = getattr(ray.get_actor(name, _NAMESPACE), method.__name__).remote(*arguments)
            ray.get(call, timeout=SILENCE_SECONDS)


def _open_cluster_pool() -> Any:
    # Workers inherit the pool's code and environment, which may hold credentials.
    name = digest([own_version(), dict(ray.get_runtime_context().runtime_env)])[:16]
    options: dict[str, Any] = {"name": name, "namespace": _NAMESPACE, "lifetime": "detached"}
    if _HEAD in ray.cluster_resources():
        options["resources"] = {_HEAD: 0.001}
    pool_class: Any = ray.remote(_ClusterPool)
    return pool_class.options(
        get_if_exists=True, num_cpus=0, max_concurrency=_MAX_CALLERS, **options
    ).remote()
