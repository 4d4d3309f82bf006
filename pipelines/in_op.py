"""Helpers for code that runs inside a Dagster op: log its progress, and report user errors in one line."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

import dagster as dg

from nextscale.infra.errors import UserError
from nextscale.infra.reporter import SilentReporter
from nextscale.infra.system.url_secrets import remove_url_secrets

SECONDS = 10.0
"""The minimum time in seconds between two progress lines of one job."""


class RunLog(SilentReporter):
    """A reporter that writes a job's progress to the log of a Dagster run, and ignores metrics and images."""

    def __init__(self, log: dg.DagsterLogManager, name: str) -> None:
        self._log = log
        self._name = name
        self._spoke = time.monotonic()
        self.log("started")

    def progress(self, done: int, total: int, unit: str) -> None:
        """Write "<done> of <total> <unit>" to the Dagster run's log, at most once every `SECONDS` seconds."""
        if time.monotonic() - self._spoke >= SECONDS:
            self._spoke = time.monotonic()
            self.log(f"{done} of {total} {unit}")

    def log(self, message: str) -> None:
        """Write a message to the Dagster run's log at once, prefixed with the job's name."""
        self._log.info(f"{self._name}: {remove_url_secrets(message)}")


@contextmanager
def failing_in_one_line() -> Iterator[None]:
    """Convert a `UserError` in the block into a Dagster failure with the same message and no retries.

    Raises:
        dg.Failure: in place of the `UserError`.
    """
    try:
        yield
    except UserError as error:
        raise dg.Failure(str(error), allow_retries=False) from error
