"""Divide a machine's main memory among the data loaders of its training processes."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import psutil

CONTAINER_LIMITS = (Path("/sys/fs/cgroup/memory.max"), Path("/sys/fs/cgroup/memory/memory.limit_in_bytes"))
"""The files that hold a container's memory limit, in versions 2 and 1 of Linux's control groups."""

LOADERS_FRACTION = 0.25
"""The fraction of a machine's memory that the loaders of all its training processes may use together."""

_PROCESS_BYTES = 2**29
"""The assumed memory of a loader process that has imported torch and holds no data."""
_MAX_CACHE_BYTES = 2**28


def count_local_trainers() -> int:
    """Return the number of training processes on this machine, as Ray Train and torchrun announce it."""
    return int(os.environ.get("LOCAL_WORLD_SIZE", 1))


def choose_cache_bytes() -> int:
    """Return how many bytes of decoded data one loader may cache: 256 MiB, or less if memory is scarce."""
    return min(_MAX_CACHE_BYTES, _read_budget_bytes() // 3)


def count_fitting_loaders(queued_bytes: int = 0) -> int:
    """Return the number of loader processes that one training process has the memory for, and at least 1.

    Args:
        queued_bytes: the size of the results that each loader prepares ahead.
    """
    return max(1, _read_budget_bytes() // (_PROCESS_BYTES + choose_cache_bytes() + queued_bytes))


def _read_budget_bytes() -> int:
    """Return the memory for all loaders of one training process.

    Ray can also report a container's memory, but a reader of a dataset must not have to import Ray.
    """
    limits: list[int] = [psutil.virtual_memory().total]
    for path in CONTAINER_LIMITS:
        with suppress(OSError, ValueError):  # Without a limit, the file is missing or says `max`.
            limits.append(int(path.read_text(encoding="utf-8")))
    return int(LOADERS_FRACTION * min(limits) / count_local_trainers())
