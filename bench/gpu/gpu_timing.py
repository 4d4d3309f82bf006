"""Time a call on a GPU that several processes share, and profile its kernels.

The processes of `gpu_test.py` hold a shared lock on one file while they load, compile or check. A timing
waits for the exclusive lock, so it has the GPU and the cores alone.
"""

from __future__ import annotations

import fcntl
import json
import os
import statistics
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bench.harness import Call, timed

LOCK_VARIABLE = "GPU_TEST_LOCK"
"""The environment variable that gives a process the file descriptor of its lock."""

WARM_UPS = 3
"""Generation captures its CUDA graphs only once a shape has come back, so one warm-up is too few."""
ROUNDS = 5

_GPU_WORK = ("kernel", "gpu_memcpy", "gpu_memset")
_NAME_LENGTH = 120


@contextmanager
def share_gpu(file: Path) -> Iterator[int]:
    """Take a shared lock on a file, and give its descriptor, which a child process can inherit."""
    with file.open("a") as opened:
        fcntl.flock(opened, fcntl.LOCK_SH)
        yield opened.fileno()


def release_gpu(lock: int) -> None:
    """Release a lock, also for every process that has inherited it."""
    fcntl.flock(lock, fcntl.LOCK_UN)


@contextmanager
def _own_gpu() -> Iterator[None]:
    """Wait until no other case is working. Outside `gpu_test.py`, there is nothing to wait for."""
    if LOCK_VARIABLE not in os.environ:
        yield
        return
    release_gpu(lock := int(os.environ[LOCK_VARIABLE]))
    fcntl.flock(lock, fcntl.LOCK_EX)
    try:
        yield
    finally:
        release_gpu(lock)


def measure(call: Call, device: str, shared_warm_ups: int = WARM_UPS) -> dict[str, Any]:
    """Warm a call up, then time and profile it with the GPU alone.

    Args:
        shared_warm_ups: how many of the warm-up calls may run beside other cases.

    Returns:
        The median `seconds`, the ratio of the slowest round to the fastest, the seconds of each warm-up
        call, the peak memory, the fraction of the time in which the device was `busy`, and its `kernels`.
    """
    import torch

    first_seconds = [round(timed(call, device), 2) for _ in range(shared_warm_ups)]
    torch.cuda.empty_cache()
    with _own_gpu():
        first_seconds += [round(timed(call, device), 2) for _ in range(WARM_UPS - shared_warm_ups)]
        timed(call, device)  # The GPU has lowered its clock while this process waited.
        rounds = [timed(call, device) for _ in range(ROUNDS)]
        events = _trace(call, device)
        torch.cuda.empty_cache()
    seconds, busy_seconds = statistics.median(rounds), sum_busy_seconds(events)
    totals: Counter[str] = Counter()
    for event in events:
        totals[event["name"][:_NAME_LENGTH]] += event["dur"]
    return {
        "seconds": round(seconds, 5),
        "spread": round(max(rounds) / min(rounds), 2),
        "first_calls_seconds": first_seconds,
        "gib": round(torch.cuda.max_memory_reserved() / 2**30, 1) if device == "cuda" else None,
        # The profiler slows the host down, so the wall time is that of the rounds without it.
        "busy": round(busy_seconds / seconds, 2) if events else None,
        "launches": len(events),
        "kernels": [{"name": name, "ms": round(total / 1e3, 2)} for name, total in totals.most_common(10)],
    }


def _trace(call: Call, device: str) -> list[dict[str, Any]]:
    """Profile one call, and return the device's work as trace events. A CPU's work is its operators."""
    from torch.profiler import ProfilerActivity, profile

    on_gpu = device == "cuda"
    with profile(activities=[ProfilerActivity.CUDA if on_gpu else ProfilerActivity.CPU]) as profiler:
        timed(call, device)
    # `profiler.events()` would take seconds to build its objects for tens of thousands of kernels.
    with TemporaryDirectory() as folder:
        profiler.export_chrome_trace(file := f"{folder}/trace.json")
        events = json.loads(Path(file).read_text(errors="replace"), strict=False)["traceEvents"]
    return [event for event in events if event.get("cat") in (_GPU_WORK if on_gpu else ("cpu_op",))]


def sum_busy_seconds(events: Sequence[dict[str, Any]]) -> float:
    """Return the time in which at least one trace event runs. Events on several streams can overlap."""
    total, end = 0.0, float("-inf")
    for start, stop in sorted((event["ts"], event["ts"] + event["dur"]) for event in events):
        total += max(0.0, stop - max(start, end))
        end = max(end, stop)
    return total / 1e6
