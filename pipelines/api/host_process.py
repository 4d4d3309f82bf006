"""Run jobs inside the user's process, such as a notebook kernel, and restore its state afterwards."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from nextscale.infra.errors import is_interrupt
from nextscale.infra.launching.local_ray import own_ray
from nextscale.infra.system.environment import clean_environment

_last_environment: dict[str, str] = {}
"""The environment variables at the end of this process's last run."""


@contextmanager
def protect_host_process() -> Iterator[None]:
    """Set up the user's process for a run as the command line would, and restore it after the block.

    This covers signal handlers, environment variables, the asyncio loop, `__main__` and torch's global state.

    Raises:
        KeyboardInterrupt: the run was interrupted. It replaces Dagster's own exception, and is raised once no
            work is left running.
    """
    with (
        _renew_idle_workers(),
        _restore_signal_handlers(),
        _clean_environment(),
        _hide_event_loop(),
        _hide_main_script(),
        _torch_defaults(),
    ):
        try:
            yield
        except BaseException as error:
            if not is_interrupt(error):
                raise
            _stop_own_ray()
            raise KeyboardInterrupt from None


@contextmanager
def _renew_idle_workers() -> Iterator[None]:
    """End the child processes that wait since the last run, if a variable has changed since that run."""
    from nextscale.jobs.common.runtime.child_units import IDLE_CHILDREN

    if _last_environment and _last_environment != dict(os.environ):
        IDLE_CHILDREN.take()
    try:
        yield
    finally:
        _last_environment.clear()
        _last_environment.update(os.environ)


def _stop_own_ray() -> None:
    """Shut down the local Ray instance if nextscale started it.

    Otherwise a training on several workers would continue, and write to the same folder as the next run.
    """
    ray = sys.modules.get("ray")
    if ray and ray.is_initialized() and own_ray():
        ray.shutdown()


@contextmanager
def _restore_signal_handlers() -> Iterator[None]:
    """Restore the SIGINT and SIGTERM handlers after the block, since Ray and Dagster leave their own."""
    is_main = threading.current_thread() is threading.main_thread()  # Only the main thread can set handlers.
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM) if is_main}
    try:
        yield
    finally:
        for number, handler in before.items():
            # A handler that was not set from Python is reported as None, and cannot be restored.
            if handler is not None:
                signal.signal(number, handler)


@contextmanager
def _clean_environment() -> Iterator[None]:
    """Apply `clean_environment` to the environment variables within the block, and undo it afterwards.

    The run's child processes inherit the changes. Processes that the user starts later must not.
    """
    before, path = dict(os.environ), list(sys.path)
    clean_environment()
    sys.path[:] = path
    changed = [name for name in {*before, *os.environ} if before.get(name) != os.environ.get(name)]
    try:
        yield
    finally:
        for name in changed:
            os.environ.pop(name, None)
        os.environ.update({name: before[name] for name in changed if name in before})


@contextmanager
def _hide_event_loop() -> Iterator[None]:
    """Hide the running asyncio event loop within the block, so that jobs can start their own.

    This is safe because a notebook kernel's loop is blocked by this call anyway.
    """
    loop = asyncio._get_running_loop()
    # The current task belongs to the thread, and no other task can run until it has been left.
    task = asyncio.current_task(loop) if loop else None
    if loop and task:
        asyncio._leave_task(loop, task)
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)
        if loop is not None:
            asyncio.set_event_loop(loop)  # `asyncio.run` has unset the loop.
            if task:
                asyncio._enter_task(loop, task)


@contextmanager
def _hide_main_script() -> Iterator[None]:
    """Hide the path of the user's main script from `multiprocessing` within the block.

    Otherwise each data loader process would run the script again, unless it has a `__main__` guard.
    """
    main = vars(sys.modules["__main__"])
    hidden: dict[str, object] = {name: main[name] for name in ("__file__", "__spec__") if name in main}
    main.pop("__file__", None)
    main["__spec__"] = None
    try:
        yield
    finally:
        main.update(hidden)


@contextmanager
def _torch_defaults() -> Iterator[None]:
    """Use torch's default dtype and gradient mode within the block, then restore them and the RNG state.

    A small training runs in this process, and must neither follow the user's settings nor change them.
    """
    if "torch" not in sys.modules:
        yield
        return
    import torch

    dtype = torch.get_default_dtype()
    torch.set_default_dtype(torch.float32)
    try:
        with torch.random.fork_rng(devices=[]), torch.inference_mode(False), torch.enable_grad():
            yield
    finally:
        torch.set_default_dtype(dtype)
