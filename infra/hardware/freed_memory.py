"""Return the memory of freed networks and tensors to the operating system."""

from __future__ import annotations

import ctypes
import gc
import platform
from collections.abc import Iterator
from contextlib import contextmanager

import psutil

_MAX_UNCOLLECTED_BYTES = 2**28
"""The growth of a process above which a garbage collection, which takes up to a second, is worth its time."""


def release_freed_memory() -> None:
    """Make glibc return the unused memory of all threads.

    glibc keeps what a thread has freed for that thread. A process that runs one network after another would
    otherwise grow by each network's working memory.
    """
    if platform.libc_ver()[0] == "glibc":
        ctypes.CDLL(None).malloc_trim(0)


@contextmanager
def release_memory_afterwards() -> Iterator[None]:
    """Release unused memory after a `with` block, including large networks in reference cycles.

    Python schedules its collections by the number of objects, so it can keep such a network for many jobs.
    """
    process = psutil.Process()
    release_freed_memory()  # Memory that was freed earlier would hide the growth.
    before = process.memory_info().rss
    yield
    release_freed_memory()
    if process.memory_info().rss - before > _MAX_UNCOLLECTED_BYTES:
        gc.collect()
        release_freed_memory()
