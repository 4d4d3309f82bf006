"""How the C library treats the memory that a training frees."""

from __future__ import annotations

import ctypes
import os
import platform

_LIMITS = {"MALLOC_TRIM_THRESHOLD_": (-1, 2**30), "MALLOC_MMAP_THRESHOLD_": (-3, 2**25)}
"""By the variable with which users set it: glibc's number of an option, and its value in bytes."""


def keep_freed_memory() -> None:
    """From now on, keep up to 1 GiB of freed memory for the next step.

    glibc would return it after every step and fetch it again page by page: up to a tenth of a small step.
    """
    if platform.libc_ver()[0] == "glibc":
        for variable, (option, value) in _LIMITS.items():
            if variable not in os.environ:
                ctypes.CDLL(None).mallopt(option, value)
