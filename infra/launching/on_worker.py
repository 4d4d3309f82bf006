"""Run a whole job, or the checks of its output, as one Ray task.

The runs of one command take turns in its process, so the work that they do there never overlaps.
"""

from __future__ import annotations

import io
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, load_job
from nextscale.infra.launching.launch import InProcessLauncher, submission_id
from nextscale.infra.launching.local_ray import ensure_ray
from nextscale.infra.launching.messages import MessageReporter, deliver
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.metering import Meter, get_meter, metering
from nextscale.infra.system.turns import raise_if_canceled, waiting

REPORT_SECONDS = 3.0
"""The seconds between two writes or reads of the file through which a running job's reports travel."""

_CLUSTER_LIMITS = ("NEXTSCALE_MAX_CPUS", "NEXTSCALE_MAX_GPUS")


def call_on_worker[Result](
    function: Callable[[], Result], what: str, poll: Callable[[], None] = lambda: None
) -> Result:
    """Call a function on any node of the connected Ray, and add its CPU time to the running step's meter.

    Args:
        what: the name of the work, for the message if its workers keep dying.
        poll: a thread-safe function to call every `REPORT_SECONDS` meanwhile.

    Raises:
        UserError: the function raised it, or its workers keep dying.
    """
    import ray

    ensure_ray()
    limits = {name: os.environ.get(name, "") for name in _CLUSTER_LIMITS}
    # The task reserves no core, because a job may itself wait for units that need one.
    task = ray.remote(_call).options(num_cpus=0, scheduling_strategy="SPREAD").remote(function, limits)
    with waiting():
        try:
            polled = time.monotonic()
            while not ray.wait([task], timeout=0.5)[0]:
                raise_if_canceled()
                if time.monotonic() - polled >= REPORT_SECONDS:
                    poll()
                    polled = time.monotonic()
        except BaseException:
            ray.cancel(task)
            raise
    try:
        result: Result | UserError
        result, remote = ray.get(task)
    except (
        ray.exceptions.WorkerCrashedError,
        ray.exceptions.OutOfMemoryError,
        ray.exceptions.NodeDiedError,
    ) as error:
        fix = "If memory ran out, lower NEXTSCALE_MAX_RUNS; then run again"
        raise UserError(f"workers died on {what}", "Ray", fix) from error
    meter = get_meter()
    meter.driver_seconds += remote.driver_seconds
    meter.worker_seconds += remote.worker_seconds
    meter.warm_up_seconds += remote.warm_up_seconds
    meter.cold_workers += remote.cold_workers
    meter.is_partial |= remote.is_partial
    if isinstance(result, UserError):
        raise result
    return result


def _call[Result](function: Callable[[], Result], limits: dict[str, str]) -> tuple[Result | UserError, Meter]:
    os.environ.update({name: value for name, value in limits.items() if value})
    with metering() as meter:
        try:
            return function(), meter
        except UserError as error:
            return error, meter


def run_on_worker(job: str, spec: JobSpec[Any], report: Reporter) -> Manifest:
    """Run a job with `call_on_worker`, forward its reports, and return its manifest."""
    # The file is outside the output, which is finished while the worker may still write the file.
    uri, delivered = storage.join(str(spec.cache), "reports", submission_id(spec)), set[str]()

    def forward(text: str) -> None:
        for line in text.splitlines():
            if line not in delivered:
                delivered.add(line)
                deliver(line, report)

    def poll() -> None:
        text = b""
        with suppress(UserError, OSError):
            text = storage.find_bytes(uri) or b""
        forward(text.decode())

    storage.tidy(uri)  # A killed run may have left it.
    try:
        result, text = call_on_worker(partial(_run, job, spec, uri), f"{spec.asset} [{spec.partition}]", poll)
    finally:
        storage.tidy(uri)
    forward(text)
    if isinstance(result, UserError):
        raise result
    return result


class _LatestReports(MessageReporter):
    """A reporter that keeps only the last progress count, because a job may report one for every record."""

    def __init__(self) -> None:
        self._others = io.StringIO()
        self._progress: tuple[int, int, str] | None = None
        super().__init__(self._others)

    def progress(self, done: int, total: int, unit: str) -> None:
        self._progress = done, total, unit

    def read(self) -> str:
        """Return all messages so far, without a line that another thread is still writing."""
        last = io.StringIO()
        if self._progress:
            MessageReporter(last).progress(*self._progress)
        return self._others.getvalue().rpartition("\n")[0] + "\n" + last.getvalue()


def _run(job: str, spec: JobSpec[Any], uri: str) -> tuple[Manifest | UserError, str]:
    report, ended = _LatestReports(), threading.Event()

    def publish_until_ended() -> None:
        while not ended.wait(REPORT_SECONDS):
            with suppress(UserError, OSError):  # The reports also arrive with the result.
                storage.publish_bytes(uri, report.read().encode())

    start = time.process_time()
    load_job(job)
    get_meter().driver_seconds -= time.process_time() - start  # The import is no part of the job's time.
    (thread := threading.Thread(target=publish_until_ended, name="job-reports", daemon=True)).start()
    try:
        return InProcessLauncher().run(job, spec, report), report.read()
    except UserError as error:
        return error, report.read()
    finally:
        ended.set()
        thread.join()
