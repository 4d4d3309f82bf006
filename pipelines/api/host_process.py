"""Run jobs in a process that is not ours, such as a notebook's kernel, and leave it as it was."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from nextscale.infra.environment import clean_environment
from nextscale.infra.errors import is_interrupt
from nextscale.infra.local_ray import own_ray


@contextmanager
def as_guest() -> Iterator[None]:
    """Give a run what the command line gives it, for the time of the block.

    Raises:
        KeyboardInterrupt: also in place of Dagster's exception, once no work is left running.
    """
    with _handlers_kept(), _clean_environment(), _without_event_loop(), _without_script(), _torch_defaults():
        try:
            yield
        except BaseException as error:
            if not is_interrupt(error):
                raise
            _stop_own_ray()
            raise KeyboardInterrupt from None


def _stop_own_ray() -> None:
    """Or a training on several workers would go on, and write where the next run does."""
    ray = sys.modules.get("ray")
    if ray and ray.is_initialized() and own_ray():
        ray.shutdown()


@contextmanager
def _handlers_kept() -> Iterator[None]:
    """Ray and Dagster each leave their own handler of SIGTERM behind."""
    is_main = threading.current_thread() is threading.main_thread()  # no other can set them
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM) if is_main}
    try:
        yield
    finally:
        for number, handler in before.items():
            if handler is not None:  # one that was not set from Python cannot be set again
                signal.signal(number, handler)


@contextmanager
def _clean_environment() -> Iterator[None]:
    """The processes that the run starts inherit it; those that the user starts later must not."""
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
def _without_event_loop() -> Iterator[None]:
    """A kernel's loop waits for this call anyway; while it counts as running, no job can start its own."""
    loop = asyncio._get_running_loop()
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)
        if loop is not None:
            asyncio.set_event_loop(loop)  # `asyncio.run` has unset it


@contextmanager
def _without_script() -> Iterator[None]:
    """Processes that load data would each run the user's script again, unless it has a `__main__` guard."""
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
    """A small training runs in this process: it must neither follow the user's settings nor change them."""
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
