"""Tune glibc's allocator so that it keeps the memory that a training step frees."""

from __future__ import annotations

import ctypes
import os
import platform

_LIMITS = {"MALLOC_TRIM_THRESHOLD_": (-1, 2**30), "MALLOC_MMAP_THRESHOLD_": (-3, 2**25)}
"""The `mallopt` option number and its value in bytes, keyed by the environment variable that overrides it."""


def keep_freed_memory() -> None:
    """Make glibc keep up to 1 GiB of freed memory in this process, for reuse in the next step.

    By default, glibc returns the memory to the kernel after every step and faults it back in page by page.
    That costs up to a tenth of a small step's time.
    """
    if platform.libc_ver()[0] == "glibc":
        for variable, (option, value) in _LIMITS.items():
            if variable not in os.environ:
                ctypes.CDLL(None).mallopt(option, value)
