"""Return the memory of freed networks and tensors to the operating system."""

from __future__ import annotations

import ctypes
import platform


def release_freed_memory() -> None:
    """Make glibc return the unused memory of all threads.

    glibc keeps what a thread has freed for that thread. A process that runs one network after another would
    otherwise grow by each network's working memory.
    """
    if platform.libc_ver()[0] == "glibc":
        ctypes.CDLL(None).malloc_trim(0)
