"""This module reports a job's progress to Dagster, as log lines and as observations that the UI plots."""

from __future__ import annotations

import threading
import time
from typing import Any

import dagster as dg

from nextscale.assets.execution.metadata import picture_markdown
from nextscale.infra.launching.job_progress import JobProgress
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.turns import raise_if_canceled
from nextscale.infra.system.url_secrets import remove_url_secrets

SECONDS = 2.0
"""The minimum number of seconds between two progress lines, or two metric reports, sent to Dagster.

A job may report a thousand times a second.
"""


class DagsterReporter:
    """A reporter that turns a job's progress into throttled events of the running Dagster step.

    It also forwards every report to a second reporter, without throttling.
    """

    def __init__(self, context: dg.AssetExecutionContext, watch: Reporter, *, observes: bool = True) -> None:
        """Create a reporter. `observes` is false if the job builds an output other than the step's own."""
        self._observes = observes
        self._context = context
        self._watch = watch
        self.latest = JobProgress()
        """The job's latest progress count and metrics."""
        self._lock = threading.Lock()
        self._last: dict[str, float] = {}
        self._waiting: dict[str, Any] = {}

    def progress(self, done: int, total: int, unit: str) -> None:
        """Log how many items the job has finished, at most once per interval and again at the end."""
        raise_if_canceled()
        self._watch.progress(done, total, unit)
        self.latest.progress(done, total, unit)
        with self._lock:
            if done == total or self._due("progress"):
                self._context.log.info(f"{done} of {total} {unit}")

    def figures(self, step: int, values: dict[str, float]) -> None:
        """Record a step's metrics as a Dagster observation, at most once per interval. The UI plots them.

        Values are merged between observations, because some metrics, such as the validation loss, exist only
        at some steps.
        """
        self._watch.figures(step, values)
        self.latest.figures(step, values)
        with self._lock:
            self._waiting |= {"step": step, **values}
            if self._due("figures"):
                self._observe_waiting()

    def picture(self, name: str, uri: str) -> None:
        """Record a Dagster observation that embeds the image stored at `uri`."""
        self._watch.picture(name, uri)
        with self._lock:
            self._observe({f"picture: {name}": picture_markdown(name, uri)})

    def log(self, message: str) -> None:
        """Write a message to the Dagster step's log and to the second reporter."""
        message = remove_url_secrets(message)
        self._watch.log(message)
        with self._lock:
            self._context.log.info(message)

    def close(self) -> None:
        """Record any metrics that throttling has held back."""
        with self._lock:
            self._observe_waiting()

    def _observe_waiting(self) -> None:
        if self._waiting:
            self._observe(self._waiting)
            self._waiting = {}

    def _observe(self, metadata: dict[str, Any]) -> None:
        if not self._observes:
            return
        partition = self._context.partition_key if self._context.has_partition_key else None
        key = self._context.asset_key
        self._context.log_event(dg.AssetObservation(key, partition=partition, metadata=metadata))

    def _due(self, kind: str) -> bool:
        now = time.monotonic()
        if now - self._last.get(kind, -SECONDS) < SECONDS:
            return False
        self._last[kind] = now
        return True
