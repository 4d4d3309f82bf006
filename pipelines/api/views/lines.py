"""Show progress as plain lines without control characters, for a pipe, a log file or a notebook."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Self

from nextscale.infra.launching.job_progress import JobProgress, format_duration
from nextscale.infra.reporter import Reporter
from nextscale.pipelines.api.console import title
from nextscale.pipelines.api.result_lines import done_line
from nextscale.pipelines.api.views.downloads import show_downloads
from nextscale.pipelines.api.views.position import RunPosition

if TYPE_CHECKING:
    from nextscale.assets.stage_result import StageResult

SECONDS_BETWEEN_LINES = 5.0
"""The minimum time in seconds between two progress lines of one job."""

LONGEST_SILENCE_SECONDS = 8.0
"""The number of seconds without output after which the view prints a line to show that it is alive."""

BRIEF_SILENCE_SECONDS = 30.0
"""The number of seconds without output after which a brief view shows that it is alive."""

_IS_BRIEF = ContextVar("is_brief", default=False)


@contextmanager
def brief_lines() -> Iterator[None]:
    """Make the line views that are created within the block brief, for a run of many short jobs."""
    token = _IS_BRIEF.set(True)
    try:
        yield
    finally:
        _IS_BRIEF.reset(token)


class LineView:
    """A progress display that prints a line when a job starts, every few seconds, and when it finishes.

    A *brief* view leaves out the start and all messages but warnings, and shows a job's progress only after a
    long silence.
    """

    def __init__(self) -> None:
        self.is_brief = _IS_BRIEF.get()
        self.lock = threading.Lock()
        self.position = RunPosition()
        self._jobs: dict[str, _JobLines] = {}
        self._phase = ""
        self._last_line = time.monotonic()
        self._contexts = ExitStack()

    def __enter__(self) -> Self:
        closed = threading.Event()
        heartbeat = threading.Thread(target=self._break_silences, args=(closed,), name="lines", daemon=True)
        heartbeat.start()
        self._contexts.callback(heartbeat.join)
        self._contexts.callback(closed.set)
        self._contexts.enter_context(show_downloads(self.watch, self.unwatch))
        return self

    def __exit__(self, *_: object) -> None:
        self._contexts.close()

    def show_phase(self, phase: str) -> None:
        """Set the text to print if no job is running and nothing has been printed for a while."""
        self._phase = phase

    def watch(self, asset: str, partition: str | None) -> Reporter:
        """Print that a job has started, and return the reporter that prints its progress."""
        name, place = title(asset, partition), self.position.describe(asset, partition)
        if not self.is_brief:
            self.say(f"{name}: started ({place})" if place else f"{name}: started")
        job = self._jobs[name] = _JobLines(self, name)
        return job

    def unwatch(self, asset: str, partition: str | None) -> None:
        """Stop printing progress lines for the job of this asset and partition."""
        self._jobs.pop(title(asset, partition), None)

    def finish(self, result: StageResult) -> None:
        """Stop tracking a finished output's job, and print a one-line summary of the output."""
        self.unwatch(result.asset, result.partition)
        self.position.finish(result.asset, result.partition)
        self.say(done_line(result))

    def say(self, line: str) -> None:
        """Write one line to stderr under a lock, because jobs report from several threads."""
        with self.lock:
            self._last_line = time.monotonic()
            print(f"{line}\n", end="", file=sys.stderr, flush=True)

    def _break_silences(self, closed: threading.Event) -> None:
        longest = BRIEF_SILENCE_SECONDS if self.is_brief else LONGEST_SILENCE_SECONDS
        while not closed.wait(longest / 16):
            if time.monotonic() - self._last_line < longest:
                continue
            # If the reader of stderr is gone, the job's own next line raises the error.
            with suppress(OSError, ValueError):
                if jobs := list(self._jobs.values()):
                    self.say(jobs[-1].describe_waiting())
                elif self._phase:
                    self.say(f"{self._phase}...")


class _JobLines(JobProgress):
    """The reporter that prints one job's progress as plain lines."""

    def __init__(self, view: LineView, name: str) -> None:
        super().__init__()
        self._view, self._name = view, name
        self._last_line = time.monotonic()

    def progress(self, done: int, total: int, unit: str) -> None:
        super().progress(done, total, unit)
        if not self._view.is_brief and time.monotonic() - self._last_line >= SECONDS_BETWEEN_LINES:
            self._last_line = time.monotonic()
            self._view.say(f"{self._name}: {self.snapshot().describe()}")

    def log(self, message: str) -> None:
        if not self._view.is_brief or message.startswith("warning"):
            self._view.say(f"{self._name}: {message}")

    def describe_waiting(self) -> str:
        """Return a line with the elapsed time and last progress of a job that has been silent for a while."""
        progress = self.snapshot()
        parts = (f"running for {format_duration(progress.seconds)}", progress.describe())
        return f"{self._name}: {', '.join(filter(None, parts))}"
