"""One local Ray for a whole run, started when the first job needs it."""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from traceback import walk_tb
from typing import Literal

from nextscale.infra.errors import UserError

_ATTEMPTS = 3

_STARTED: set[str] = set()
"""The sessions of every Ray that this process has started."""


def ensure_ray() -> None:
    """Connect to the Ray this process already uses, or to `RAY_ADDRESS`, or start a local one.

    A local Ray listens on loopback only and shares the cores of this machine. The signal handlers of this
    process stay in place.

    Raises:
        UserError: no Ray answers at `RAY_ADDRESS`, or a local one does not start in time.
    """
    import ray
    from ray._private import ray_constants
    from ray.job_config import JobConfig

    if ray.is_initialized():
        return
    # Ray puts the folder a job is started from first on its workers' path, where a user's `types.py` would
    # shadow Python's. It does not do this for jobs sent by a client.
    job = JobConfig(_client_job=True)
    address = os.environ.get("RAY_ADDRESS")
    # These variables are read by the processes Ray starts: quieter logs, no usage reports.
    os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")
    # Otherwise a task that runs out of memory is retried forever.
    os.environ.setdefault("RAY_task_oom_retries", "4")
    # Ray's default of 15 leaves a worker 3% of a core that another process keeps busy.
    os.environ.setdefault("RAY_worker_niceness", "0")
    start = partial(ray.init, job_config=job, log_to_driver=False, logging_level="error")
    if address:
        _require_answer(address)
        with _keep_sigterm_handler():
            start(address=address)
        return
    # Otherwise workers that share a training would look for each other under this machine's name, which
    # may lead nowhere, or on a network that the user's settings name for a cluster.
    for library in ("GLOO", "NCCL"):
        os.environ[f"{library}_SOCKET_IFNAME"] = "lo0" if sys.platform == "darwin" else "lo"
    # Given 127.0.0.1, Ray takes the machine's public address instead, unless told that no node will join.
    ray_constants.ENABLE_RAY_CLUSTER = False
    os.environ[ray_constants.ENABLE_RAY_CLUSTERS_ENV_VAR] = "0"
    try:
        with _keep_sigterm_handler(), _block_hangup_in_children():
            _start_patiently(partial(start, address="local", include_dashboard=False))
    finally:
        del os.environ[ray_constants.ENABLE_RAY_CLUSTERS_ENV_VAR]  # its processes have inherited it
    _STARTED.add(ray.get_runtime_context().get_session_name())


@contextmanager
def _keep_sigterm_handler() -> Iterator[None]:
    """Prevent `ray.init` from replacing this process's SIGTERM handler, if it has one.

    Ray installs two handlers. The one in Python exits at once, without a checkpoint, and would be active
    for the many seconds that the start takes. The one in C++ is invisible to `signal.getsignal`; it prints
    a stack trace and aborts the process.
    """
    from ray._private import utils

    handler, set_handler = signal.getsignal(signal.SIGTERM), utils.set_sigterm_handler
    if handler in (signal.SIG_DFL, None) or threading.current_thread() is not threading.main_thread():
        yield
        return
    utils.set_sigterm_handler = lambda _handler: None
    try:
        yield
    finally:
        utils.set_sigterm_handler = set_handler
        signal.signal(signal.SIGTERM, handler)


@contextmanager
def _block_hangup_in_children() -> Iterator[None]:
    """Block SIGHUP in the processes that start during the block, as Ray itself does with SIGINT.

    A closed terminal sends SIGHUP to the whole process group, but a training needs its workers to write a
    checkpoint. They still end with this process. SIGTERM cannot be blocked too, because Ray uses it to stop
    its own processes.
    """
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _start_patiently(start: Callable[[], object]) -> None:
    """A node gives up if its agent takes 15 s to import, as on a busy machine. Ray has no setting for it."""
    for attempt in range(1, _ATTEMPTS + 1):
        try:
            start()
            return
        except Exception as error:  # Ray has no class for this one
            if "timed out during startup" not in str(error):
                raise
            # The node's constructor has failed, so `ray.shutdown` does not know its processes.
            *_, (constructor, _) = walk_tb(error.__traceback__)
            constructor.f_locals["self"].kill_all_processes(check_alive=False, wait=True)
            if attempt == _ATTEMPTS:
                fix = "Run the command again when the machine is less busy; nothing is lost"
                raise UserError(f"it did not start in {_ATTEMPTS} attempts", "Ray", fix) from error
            print("Ray did not start in time; trying again", file=sys.stderr, flush=True)


def own_ray() -> str | None:
    """The session of the connected Ray, if this process started it and so has it to itself."""
    import ray

    session: str = ray.get_runtime_context().get_session_name()
    return session if session in _STARTED else None


def has_lost_own_ray() -> bool:
    """Return whether this process started a Ray whose raylet or GCS server has ended since.

    Any call to such a Ray blocks for a minute, after which Ray ends this process.
    """
    from ray._private import ray_constants, worker

    essential = {ray_constants.PROCESS_TYPE_RAYLET, ray_constants.PROCESS_TYPE_GCS_SERVER}
    node = worker._global_node
    return node is not None and any(kind in essential for kind, _ in node.dead_processes())


def capacity(resource: Literal["CPU", "GPU"]) -> float:
    """How many the cluster has, or may start: it grows only if it gets more work than it has room for.

    Ray's autoscaler hides its limits, so nodes have them in NEXTSCALE_MAX_CPUS and NEXTSCALE_MAX_GPUS.
    """
    import ray

    on_demand = float(os.environ.get(f"NEXTSCALE_MAX_{resource}S") or 0)
    return float(max(ray.cluster_resources().get(resource, 0), on_demand))


def _require_answer(address: str) -> None:
    """Fail now if no Ray answers: Ray itself would wait for minutes and then end this process."""
    host, _, port = address.removeprefix("ray://").rpartition(":")
    if not port.isdecimal():  # such as `auto`
        return
    try:
        socket.create_connection((host.strip("[]"), int(port)), timeout=10).close()
    except OSError as error:
        fix = "Start Ray there, or unset RAY_ADDRESS to use only this machine"
        raise UserError("no Ray cluster responds", f"RAY_ADDRESS={address}", fix) from error
