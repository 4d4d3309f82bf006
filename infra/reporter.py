"""Define the interface through which a job reports progress, metrics, preview images and log messages.

A job may call a reporter as often as it likes. The reporter decides what to show and how often, and never
affects the job's output.
"""

from __future__ import annotations

from typing import Protocol


class Reporter(Protocol):
    """The interface that receives a running job's progress, metrics, preview images and log messages."""

    def progress(self, done: int, total: int, unit: str) -> None:
        """Report that `done` of `total` items are finished. `unit` names them, as `records` or `steps`."""

    def figures(self, step: int, values: dict[str, float]) -> None:
        """Report the metrics of a training step, such as the loss per scale or the tokens per second."""

    def picture(self, name: str, uri: str) -> None:
        """Report that a preview image with this name has been stored at `uri`."""

    def log(self, message: str) -> None:
        """Report one line of log text."""


class SilentReporter:
    """A reporter that discards all reports, for tests and for jobs that are called as plain functions."""

    def progress(self, done: int, total: int, unit: str) -> None:
        """Discard a progress report."""

    def figures(self, step: int, values: dict[str, float]) -> None:
        """Discard the metrics of a step."""

    def picture(self, name: str, uri: str) -> None:
        """Discard the report of a preview image."""

    def log(self, message: str) -> None:
        """Discard a log message."""
