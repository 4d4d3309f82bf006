"""Measure the CPU and GPU time that one step of a run takes, in its own process and in its workers.

`metering` opens a `Meter` for the calling thread. The code that hands work to other processes adds their
times to it. Outside `metering`, these times are discarded.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NamedTuple


class UnitTime(NamedTuple):
    """The time that one work unit took in its worker."""

    process: int
    """The worker's process id."""
    core_seconds: float
    gpu_seconds: float
    """The unit's wall-clock time if its worker has reserved a GPU, times the reserved fraction."""
    size: int


@dataclass
class Meter:
    """The times of one step, in seconds."""

    serial_seconds: float = 0
    """The CPU time of the step's own thread. The steps of one run take turns for this time."""
    driver_seconds: float = 0
    """The CPU time of the job apart from its work units. It includes `serial_seconds`."""
    worker_seconds: float = 0
    """The CPU time of all work units, without `warm_up_seconds`."""
    warm_up_seconds: float = 0
    """The additional CPU time of each worker's first unit, in which it imports modules and loads models."""
    gpu_seconds: float = 0
    """The time for which work units had a GPU, without the warm-up."""
    cold_workers: int = 0
    """The number of workers whose warm-up is still part of `worker_seconds`.

    A warm-up can be told from the work only if some worker has done a second unit.
    """
    is_partial: bool = False
    """Whether the job resumed, or reused earlier results, so that the times cover only some records."""

    def add_units(self, units: Sequence[UnitTime]) -> None:
        """Add the times of units that did the same kind of work, in the order in which they finished.

        A worker's first unit is counted at the rate of the later units, if there are any.
        """
        first = {unit.process: number for number, unit in reversed(list(enumerate(units)))}
        warm = [unit for number, unit in enumerate(units) if first[unit.process] != number and unit.size]
        if not warm:
            warm, self.cold_workers = list(units), max(self.cold_workers, len(first))
        scale = sum(unit.size for unit in units) / max(1, sum(unit.size for unit in warm))
        total = sum(unit.core_seconds for unit in units)
        steady = min(total, scale * sum(unit.core_seconds for unit in warm))
        self.worker_seconds += steady
        self.warm_up_seconds += total - steady
        self.gpu_seconds += scale * sum(unit.gpu_seconds for unit in warm)


_METER: ContextVar[Meter | None] = ContextVar("meter", default=None)


def get_meter() -> Meter:
    """Return the meter of the running step, or a meter that nobody reads if there is no step."""
    return _METER.get() or Meter()


@contextmanager
def metering() -> Iterator[Meter]:
    """Measure a block. The meter's times are complete when the block has ended."""
    meter = Meter()
    # Steps that overlap run in threads, so the process's time would include that of the other steps.
    clock = time.process_time if threading.current_thread() is threading.main_thread() else time.thread_time
    token, serial, driver = _METER.set(meter), time.thread_time(), clock()
    try:
        yield meter
    finally:
        _METER.reset(token)
        meter.serial_seconds += time.thread_time() - serial
        meter.driver_seconds += clock() - driver


def read_core_seconds() -> float:
    """Return the CPU time of this process and of its child processes that have ended, in seconds."""
    times = os.times()
    return time.process_time() + times.children_user + times.children_system
