"""Progress within a unit of work, so that a bar moves while a worker spends minutes on one shard.

The code of a unit wraps its main loop in `track`. The worker then keeps a small file in the output folder up
to date, and the driver lists these files. Storage is the one channel that all kinds of worker share with the
driver. A file's *length* is the unit's progress in thousandths, so one listing covers any number of workers.
No published byte depends on these files, and a failure to write or list them is ignored.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress

from nextscale.infra.files import storage
from nextscale.infra.notices import Notice, warn
from nextscale.infra.reporter import Reporter

FOLDER = "in_progress"
"""The subfolder of a job's output that holds the progress files of running units."""

LOCAL_SECONDS, REMOTE_SECONDS = 1.0, 5.0
"""The seconds between two writes or listings of progress files, on a disk and in an object store."""

_SCALE = 1000


class _RunningUnit:
    """The progress of the unit that this worker process is running."""

    def __init__(self, uri: str, size: int) -> None:
        self.uri, self.size = uri, size
        self.fraction, self.reused = 0.0, 0
        self.notices: list[str] = []
        self.ended = threading.Event()

    def publish_until_ended(self) -> None:
        """Write the running unit's progress file periodically, and remove the file when the unit has ended.

        The file's length in bytes is the progress in thousandths.
        """
        published = 0
        while not self.ended.wait(_choose_interval(self.uri)):
            if (length := min(_SCALE, round(_SCALE * self.fraction))) > published:
                with suppress(Exception):
                    storage.publish_bytes(self.uri, b"." * length)
                    published = length
        if published:
            with suppress(Exception):
                storage.remove(self.uri)


_running: list[_RunningUnit] = []
"""A list that holds the running unit. A worker runs one unit at a time, but its loops may be in any thread.
"""


@contextmanager
def tracking_unit(output: str, name: str, size: int) -> Iterator[_RunningUnit]:
    """Make the functions below report on the named unit inside a `with` block."""
    unit = _RunningUnit(storage.join(output, FOLDER, name), size)
    thread = threading.Thread(target=unit.publish_until_ended, name="unit-progress", daemon=True)
    _running.append(unit)
    thread.start()
    try:
        yield unit
    finally:
        _running.remove(unit)
        unit.ended.set()
        thread.join()


def advance_to(done: int, total: int | None = None) -> None:
    """Report that `done` of `total` items of the running unit are finished. Outside a unit, do nothing.

    `total` defaults to the unit's size. If a unit has several loops, the one that has got furthest counts.
    """
    for unit in _running[-1:]:
        unit.fraction = max(unit.fraction, done / max(1, total or unit.size))


def count_reused(records: int = 1) -> None:
    """Report that the running unit took the results of some records from an earlier output."""
    for unit in _running[-1:]:
        unit.reused += records


def notify_user(message: str) -> None:
    """Show one line to the user. A worker's output is hidden, so in a unit the driver logs it afterwards."""
    if _running:
        _running[-1].notices.append(message)
    else:
        warn(Notice(message))


def track[T](items: Iterable[T], total: int | None = None) -> Iterator[T]:
    """Yield the items, and report each as finished with `advance_to` when the next one is requested."""
    for done, item in enumerate(items, 1):
        yield item
        advance_to(done, total)


class JobCounter:
    """The driver's progress counter for a job, which adds the progress of running units to finished units.

    Args:
        output: the job's output folder.
        pending: the size of each unfinished unit, by its name.
        total: the size of all units, including the units that an earlier run has finished.
        report: the reporter that receives the count, which never decreases.
        noun: the name of the things that are counted, such as "images".
    """

    def __init__(self, output: str, pending: Mapping[str, int], total: int, report: Reporter, noun: str):
        self._folder, self._pending = storage.join(output, FOLDER), dict(pending)
        self._total, self._report, self._noun = total, report, noun
        self._finished = self._reported = total - sum(pending.values())
        self._lock, self._closed = threading.Lock(), threading.Event()
        self._thread = threading.Thread(target=self._poll, name="job-counter", daemon=True)

    def __enter__(self) -> JobCounter:
        self._report.progress(self._finished, self._total, self._noun)
        storage.tidy(self._folder)  # A killed run may have left files, but its units start again.
        self._thread.start()
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        self._closed.set()
        self._thread.join()
        if error_type is None:  # This also removes the files of workers that were killed.
            storage.tidy(self._folder)

    def finish_unit(self, name: str) -> None:
        """Count a unit as finished."""
        with self._lock:
            self._finished += self._pending.pop(name)
            self._reported = max(self._reported, self._finished)
            self._report.progress(self._reported, self._total, self._noun)

    def _poll(self) -> None:
        while not self._closed.wait(_choose_interval(self._folder)):
            with suppress(Exception):
                self._report_running_units(storage.list_everything(self._folder)[0])

    def _report_running_units(self, files: Iterable[storage.FileInfo]) -> None:
        with self._lock:
            count = self._finished
            for file in files:
                if size := self._pending.get(file.uri.removeprefix(f"{self._folder}/")):
                    # A unit is complete only when its receipt has arrived.
                    count += min(size - 1, round(size * file.bytes / _SCALE))
            if count > self._reported:
                self._reported = count
                self._report.progress(count, self._total, self._noun)


def _choose_interval(uri: str) -> float:
    return REMOTE_SECONDS if storage.is_remote(uri) else LOCAL_SECONDS
