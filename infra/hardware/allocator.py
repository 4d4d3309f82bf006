"""Tune glibc's allocator so that it keeps the memory that a training step or a decoder frees."""

from __future__ import annotations

import ctypes
import os
import platform

_OPTIONS = {"MALLOC_TRIM_THRESHOLD_": -1, "MALLOC_MMAP_THRESHOLD_": -3}
"""The `mallopt` option numbers, keyed by the environment variable that overrides each."""

_LARGEST_BUFFER = 2**25


def keep_freed_memory(max_bytes: int = 2**30) -> None:
    """Make glibc keep up to `max_bytes` of freed memory in this process, for reuse in the next step.

    By default, glibc returns the memory to the kernel after every step and faults it back in page by page.
    That costs up to a tenth of a small step's time, and up to half of a photo's decoding.
    """
    if platform.libc_ver()[0] == "glibc":
        for variable, value in zip(_OPTIONS, (max_bytes, _LARGEST_BUFFER), strict=True):
            if variable not in os.environ:
                ctypes.CDLL(None).mallopt(_OPTIONS[variable], value)
