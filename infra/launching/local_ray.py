"""Start one local Ray instance for a whole run, when the first job needs it, or connect to a cluster."""

from __future__ import annotations

import atexit
import os
import shutil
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
from nextscale.infra.files.full_disk import DiskFullError, find_file_size_limit
from nextscale.infra.launching.ray_agents import tie_agents_to_raylet
from nextscale.infra.launching.ray_bytecode import advise_compilation, compile_agent_modules, has_bytecode
from nextscale.infra.launching.ray_usage_stats import disable_usage_stats

_ATTEMPTS = 3

_STARTED: set[str] = set()
"""The session names of all Ray instances that this process has started."""

_REMOVABLE: set[str] = set()
"""The folders of those instances' logs, which are removed when this process ends."""


def ensure_ray() -> None:
    """Connect to the Ray cluster at `RAY_ADDRESS`, or start a local Ray, unless Ray is already initialised.

    A local Ray listens on loopback only and uses the cores of this machine. The signal handlers of this
    process stay in place.

    Raises:
        UserError: no Ray answers at `RAY_ADDRESS`, or a local Ray does not start in time.
    """
    import ray
    from ray._private import ray_constants, worker
    from ray.job_config import JobConfig

    if ray.is_initialized():
        return
    # Ray puts the driver's current folder first on its workers' `sys.path`, where a user's `types.py` would
    # shadow Python's. It does not do this for client jobs, so pretend to be one.
    job = JobConfig(_client_job=True)
    address = os.environ.get("RAY_ADDRESS")
    disable_usage_stats()
    # The processes that Ray starts inherit the next two variables. Without the first, a task that runs out of
    # memory is retried forever.
    os.environ.setdefault("RAY_task_oom_retries", "4")
    # Ray's default niceness of 15 leaves a worker only 3% of a core that another process keeps busy.
    os.environ.setdefault("RAY_worker_niceness", "0")
    start = partial(ray.init, job_config=job, log_to_driver=False, logging_level="error")
    if address:
        _require_answer(address)
        with _keep_sigterm_handler():
            start(address=address)
        return
    # Make training workers connect over loopback. Otherwise they would use this machine's host name, which
    # may not be reachable, or a network interface that the user has configured for a cluster.
    for library in ("GLOO", "NCCL"):
        os.environ[f"{library}_SOCKET_IFNAME"] = "lo0" if sys.platform == "darwin" else "lo"
    os.environ.setdefault("RAY_preload_python_modules", "nextscale.infra.launching.worker_start")
    tie_agents_to_raylet()
    # Ray replaces 127.0.0.1 with the machine's public address, unless cluster mode is turned off.
    ray_constants.ENABLE_RAY_CLUSTER = False
    os.environ[ray_constants.ENABLE_RAY_CLUSTERS_ENV_VAR] = "0"
    try:
        with _keep_sigterm_handler(), _block_hangup_in_children():
            _start_with_retries(partial(start, address="local", include_dashboard=False))
    finally:
        del os.environ[ray_constants.ENABLE_RAY_CLUSTERS_ENV_VAR]  # Ray's processes have inherited it by now.
    _STARTED.add(ray.get_runtime_context().get_session_name())
    folder = worker._global_node.get_session_dir_path()
    _REMOVABLE.add(folder)
    atexit.register(_remove_logs, folder)


def keep_ray_logs() -> None:
    """Keep the logs of the Ray instances that this process has started, because something has failed."""
    _REMOVABLE.clear()


def _remove_logs(folder: str) -> None:
    """Stop a local Ray and remove its folder, unless an uncaught error or `keep_ray_logs` came first."""
    import ray

    if folder in _REMOVABLE and not hasattr(sys, "last_value") and not has_lost_own_ray():
        ray.shutdown()
        shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def _keep_sigterm_handler() -> Iterator[None]:
    """Prevent `ray.init` from replacing this process's SIGTERM handler, if it has one.

    Ray installs two handlers. Its Python handler exits at once, without a checkpoint, and would be active for
    the many seconds that the start takes. Its C++ handler is invisible to `signal.getsignal`; it prints a
    stack trace and aborts the process.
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


def _start_with_retries(start: Callable[[], object]) -> None:
    """Call `start` to start a local Ray, and try again if the start times out.

    A Ray node gives up if its agent takes 15 s to import, as happens on a busy machine. Ray has no setting
    for this timeout.
    """
    if not has_bytecode():
        compile_agent_modules()
    for attempt in range(1, _ATTEMPTS + 1):
        try:
            start()
            return
        except Exception as error:  # Ray has no exception class for this timeout.
            if "timed out during startup" not in str(error):
                raise
            # The node's constructor has failed, so `ray.shutdown` does not know its processes.
            *_, (constructor, _) = walk_tb(error.__traceback__)
            constructor.f_locals["self"].kill_all_processes(check_alive=False, wait=True)
            _raise_if_file_size_is_limited(error)
            if attempt == _ATTEMPTS:
                fix = "Run the command again when the machine is less busy; nothing is lost"
                fix = fix if has_bytecode() else advise_compilation()
                raise UserError(f"did not start in {_ATTEMPTS} attempts", "Ray", fix) from error
            print("Ray did not start in time; trying again", file=sys.stderr, flush=True)


def _raise_if_file_size_is_limited(timeout: Exception) -> None:
    """Blame a failed start on `ulimit -f`, if that may be too small for the file of Ray's object store."""
    import psutil

    if (limit := find_file_size_limit()) and limit < psutil.virtual_memory().total:
        what = f"did not start, and `ulimit -f` allows its object store only {limit / 1e6:,.1f} MB"
        fix = "Raise the limit to the size of the memory, then run the same command again"
        raise DiskFullError(what, "Ray", fix) from timeout


def own_ray() -> str | None:
    """Return the session name of the connected Ray if this process started it, or None if it is shared."""
    import ray

    session: str = ray.get_runtime_context().get_session_name()
    return session if session in _STARTED else None


def has_lost_own_ray() -> bool:
    """Return whether this process started a Ray instance whose raylet or GCS server has since died.

    Any call to such an instance blocks for a minute, after which Ray ends this process.
    """
    from ray._private import ray_constants, worker

    essential = {ray_constants.PROCESS_TYPE_RAYLET, ray_constants.PROCESS_TYPE_GCS_SERVER}
    node = worker._global_node
    return node is not None and any(kind in essential for kind, _ in node.dead_processes())


def capacity(resource: Literal["CPU", "GPU"]) -> float:
    """Return the number of CPUs or GPUs that the Ray cluster has or can reach by autoscaling.

    Jobs need the larger number, because a cluster grows only if it gets more work than it can run. Ray's
    autoscaler does not expose its limits, so they are read from NEXTSCALE_MAX_CPUS and NEXTSCALE_MAX_GPUS.
    """
    import ray

    on_demand = float(os.environ.get(f"NEXTSCALE_MAX_{resource}S") or 0)
    return float(max(ray.cluster_resources().get(resource, 0), on_demand))


def _require_answer(address: str) -> None:
    """Raise a `UserError` if nothing accepts connections at a Ray address.

    Ray itself would wait for minutes and then end this process.
    """
    host, _, port = address.removeprefix("ray://").rpartition(":")
    if not port.isdecimal():  # An address such as `auto` has no port to test.
        return
    try:
        socket.create_connection((host.strip("[]"), int(port)), timeout=10).close()
    except OSError as error:
        fix = "Start Ray there, or unset RAY_ADDRESS to use only this machine"
        raise UserError("no Ray cluster responds", f"RAY_ADDRESS={address}", fix) from error
