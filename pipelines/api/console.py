"""Output of the commands: tables of results, and progress as bars on a terminal, plain lines elsewhere.

Progress goes to stderr and results to stdout, so that `nextscale status --json | jq` works. Without a
terminal, no line is redrawn and no control characters are written.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Protocol, Self

from rich.console import Console
from rich.markup import escape
from rich.progress import BarColumn, MofNCompleteColumn, Progress, SpinnerColumn, TaskID, TextColumn
from rich.progress import TimeElapsedColumn as Elapsed
from rich.progress import TimeRemainingColumn as Remaining
from rich.table import Table

from nextscale.infra.reporter import Reporter, SilentReporter

if TYPE_CHECKING:
    from nextscale.assets.planner.plan import StageResult
    from nextscale.infra.catalogue import Counts

PLAIN_WIDTH = 10_000
"""Width in columns of output to a file or a pipe, so that each row is one line. COLUMNS overrides it."""

SECONDS_BETWEEN_LINES = 5.0
"""Interval between progress lines of one job without a terminal."""

LONG_SECONDS = 60.0
"""Progress lines show the time left if it is at least this long."""

SHOWN_FIGURES = 4
"""Figures per line; jobs report the important ones first."""

COUNTS = ("in", "kept", "rejected", "errored")


def make_console(stderr: bool = False) -> Console:
    """A console for results (stdout) or progress (stderr); plain text unless it is a terminal."""
    stream = sys.stderr if stderr else sys.stdout
    if stream.isatty():
        return Console(stderr=stderr, highlight=False)
    width = None if "COLUMNS" in os.environ else PLAIN_WIDTH
    return Console(stderr=stderr, highlight=False, no_color=True, force_terminal=False, width=width)


@contextmanager
def stdout_to_stderr() -> Iterator[None]:
    """Keep what libraries print, also from C++ and from new processes, out of a command's result."""
    sys.stdout.flush()
    own = os.dup(1)
    os.dup2(2, 1)
    try:
        yield
    finally:
        sys.stdout.flush()
        os.dup2(own, 1)
        os.close(own)


def start_table(left: Sequence[str], numbers: Sequence[str], right: Sequence[str] = ()) -> Table:
    """An empty table. Number columns are right-aligned and never cut; text columns wrap instead."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    for name in left:
        table.add_column(name, overflow="fold")
    for name in numbers:
        table.add_column(name, justify="right", no_wrap=True)
    for name in right:
        table.add_column(name, overflow="fold")
    return table


def stage_table(results: Sequence[StageResult]) -> Table:
    """One row per asset and partition of a run."""
    table = start_table(("asset",), (*COUNTS, "time"))
    for r in results:
        spent = "reused" if r.reused else f"{r.seconds:,.1f} s"
        table.add_row(escape(title(r.asset, r.partition)), *count_cells(r.counts), spent)
    return table


def count_cells(counts: Counts | None) -> list[str]:
    """The cells of `COUNTS`; empty for an asset that was never built."""
    if counts is None:
        return [""] * len(COUNTS)
    return [f"{n:,}" for n in (counts.total, counts.kept, sum(counts.rejected.values()), counts.errored)]


def title(asset: str, partition: str | None) -> str:
    """The display name of an asset and its partition: `tokens/t2i [t2i-0000|demo]`."""
    return f"{asset} [{partition}]" if partition else asset


def format_figures(step: int, values: dict[str, float]) -> str:
    """The first few figures on one line: `step 40  loss 3.21  tokens/s 812`."""
    shown = list(values.items())[:SHOWN_FIGURES]
    return "  ".join([f"step {step}", *(f"{name} {value:.4g}" for name, value in shown)])


def format_pace(seconds: float, left: int) -> str:
    """The time per step and the time left, given the number of steps left; empty if it is short."""
    if seconds * left < LONG_SECONDS:
        return ""
    return f", {seconds:.2g} s each, {timedelta(seconds=round(seconds * left))} left"


def format_reasons(counts: Counts, most: int | None = None) -> str:
    """Reasons for rejection, most frequent first: `small 46, border 1`; all, or at `most` so many."""
    ranked = sorted(counts.rejected.items(), key=lambda pair: (-pair[1], pair[0]))
    shown = [f"{reason} {number:,}" for reason, number in ranked if number]
    return ", ".join(shown if most is None or len(shown) <= most else [*shown[:most], "..."])


class View(Protocol):
    """Shows the progress of a whole run; a context manager."""

    def watch(self, asset: str, partition: str | None) -> Reporter:
        """Return the reporter for a job that is starting."""

    def finish(self, result: StageResult) -> None:
        """Show that an asset is finished, whether built or reused."""

    def __enter__(self) -> Self: ...

    def __exit__(self, *_: object) -> None: ...


def make_view() -> View:
    """Bars on a terminal, lines elsewhere."""
    return BarView(make_console(stderr=True)) if sys.stderr.isatty() else LineView()


def done_line(result: StageResult) -> str:
    """A finished output with its counts and reasons."""
    how = "reused" if result.reused else f"{result.seconds:.1f} s"
    why = f"; rejected: {reasons}" if (reasons := format_reasons(result.counts)) else ""
    return f"{title(result.asset, result.partition)}: {result.counts.describe()} ({how}){why}"


class BarView:
    """One bar per running job, with its latest figures beside it; finished assets scroll up."""

    def __init__(self, console: Console) -> None:
        self.bars = Progress(
            SpinnerColumn(),
            TextColumn("{task.description}"),
            BarColumn(bar_width=24),
            MofNCompleteColumn(),
            TextColumn("{task.fields[unit]}"),
            Elapsed(),
            Remaining(),
            TextColumn("[cyan]{task.fields[figures]}"),
            console=console,
            transient=True,
        )
        self.tasks: dict[str, TaskID] = {}

    def __enter__(self) -> Self:
        self.bars.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.bars.stop()

    def watch(self, asset: str, partition: str | None) -> Reporter:
        """Add a bar for the job."""
        name = title(asset, partition)
        if name in self.tasks:
            self.bars.remove_task(self.tasks[name])
        self.tasks[name] = self.bars.add_task(escape(name), total=None, unit="", figures="")
        return _Bar(self.bars, self.tasks[name])

    def finish(self, result: StageResult) -> None:
        """Replace the bar with one line."""
        task = self.tasks.pop(title(result.asset, result.partition), None)
        if task is not None:
            self.bars.remove_task(task)
        self.bars.console.print(escape(done_line(result)), style="dim" if result.reused else "")


class _Bar(SilentReporter):
    """The reporter of one job on a terminal."""

    def __init__(self, bars: Progress, task: TaskID) -> None:
        self.bars = bars
        self.task = task

    def progress(self, done: int, total: int, unit: str) -> None:
        self.bars.update(self.task, completed=done, total=total, unit=unit)

    def figures(self, step: int, values: dict[str, float]) -> None:
        self.bars.update(self.task, figures=escape(format_figures(step, values)))

    def log(self, message: str) -> None:
        self.bars.console.print(escape(message), style="dim")


class LineView:
    """One line when a job starts, every few seconds while it runs, and when its asset is finished."""

    def __init__(self) -> None:
        self.lock = threading.Lock()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None: ...

    def watch(self, asset: str, partition: str | None) -> Reporter:
        """Print that the job has started."""
        self.say(f"{title(asset, partition)}: started")
        return _Lines(self, title(asset, partition))

    def finish(self, result: StageResult) -> None:
        """Print the asset's counts."""
        self.say(done_line(result))

    def say(self, line: str) -> None:
        """Write one line; jobs report from several threads."""
        with self.lock:
            print(line, file=sys.stderr, flush=True)


class _Lines(SilentReporter):
    """The reporter of one job without a terminal."""

    def __init__(self, view: LineView, name: str) -> None:
        self.view = view
        self.name = name
        self.spoke = time.monotonic()
        self.first: tuple[int, float] | None = None
        self.latest = ""

    def progress(self, done: int, total: int, unit: str) -> None:
        now = time.monotonic()
        # Units that an earlier run finished took no time in this one.
        first, began = self.first = self.first or (done, now)
        if now - self.spoke >= SECONDS_BETWEEN_LINES:
            self.spoke = now
            pace = format_pace((now - began) / (done - first), total - done) if done > first else ""
            self.view.say(f"{self.name}: {done}/{total} {unit}{pace}  {self.latest}".rstrip())

    def figures(self, step: int, values: dict[str, float]) -> None:
        self.latest = format_figures(step, values)

    def log(self, message: str) -> None:
        self.view.say(f"{self.name}: {message}")
