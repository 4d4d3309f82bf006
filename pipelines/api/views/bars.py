"""Show progress on a terminal, as a few redrawn lines below the lines of the finished assets.

⠙ training/pretrain  asset 12 of 61  0:00:26
  ━━━━━━──────────────  37/120 steps  1.4/s  0:00:59 left
  loss 3.215  held-out loss 3.402  812 tokens/s
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Self

from rich.console import Console
from rich.progress import Progress, TaskID
from rich.spinner import Spinner
from rich.text import Text

from nextscale.infra.launching.job_progress import JobProgress, ProgressSnapshot, format_duration
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.terminal_text import printable
from nextscale.pipelines.api.console import title
from nextscale.pipelines.api.result_lines import done_line
from nextscale.pipelines.api.views.downloads import show_downloads
from nextscale.pipelines.api.views.position import RunPosition

if TYPE_CHECKING:
    from nextscale.assets.stage_result import StageResult

REDRAWS_PER_SECOND = 4
"""The refresh rate of the progress bars. It is low because a training may run in the same process."""

WIDEST_BAR = 40
"""The maximum width of a progress bar, in columns.

A bar also takes at most a quarter of the terminal, which leaves room for the count in 80 columns.
"""


class BarView:
    """A progress display that shows a bar for each running job, and one line for each finished asset."""

    def __init__(self, console: Console) -> None:
        self.bars = _LiveLines(console)
        self.tasks: dict[str, TaskID] = {}
        self.position = RunPosition()
        self._contexts = ExitStack()

    def __enter__(self) -> Self:
        self._contexts.enter_context(show_downloads(self.watch, self.unwatch))
        self._contexts.enter_context(self.bars)
        return self

    def __exit__(self, *_: object) -> None:
        self._contexts.close()

    def show_phase(self, phase: str) -> None:
        """Show a spinner with this text while no job is running."""
        self.bars.phase, self.bars.phase_started = phase, time.monotonic()

    def watch(self, asset: str, partition: str | None) -> Reporter:
        """Add a progress bar for a job that is starting, and return the reporter that updates it."""
        self.unwatch(asset, partition)
        name, place = title(asset, partition), self.position.describe(asset, partition)
        bar = _Bar(self.bars)
        bar.task = self.tasks[name] = self.bars.add_task(name, total=None, unit="", place=place, job=bar)
        return bar

    def unwatch(self, asset: str, partition: str | None) -> None:
        """Remove the job's bar, if it has one."""
        if (task := self.tasks.pop(title(asset, partition), None)) is not None:
            self.bars.remove_task(task)
            self.bars.phase_started = time.monotonic()

    def finish(self, result: StageResult) -> None:
        """Replace a finished job's progress bar with a line that summarises its result."""
        self.unwatch(result.asset, result.partition)
        self.position.finish(result.asset, result.partition)
        self.bars.print_line(done_line(result), "dim" if result.reused else "")


class _Bar(JobProgress):
    """The reporter that updates one job's progress bar on a terminal."""

    task: TaskID

    def __init__(self, bars: _LiveLines) -> None:
        super().__init__()
        self._bars = bars

    def progress(self, done: int, total: int, unit: str) -> None:
        super().progress(done, total, unit)
        self._bars.update(self.task, completed=done, total=total, unit=unit)

    def log(self, message: str) -> None:
        self._bars.print_line(message, "dim")


class _LiveLines(Progress):
    """The redrawn area of the terminal, with a heading, a bar and metrics for each running job.

    It renders its own lines, because rich's columns would squeeze out the bar and count on a narrow terminal.
    """

    phase = ""
    phase_started = 0.0

    def __init__(self, console: Console) -> None:
        self._is_ascii = console.options.ascii_only
        self._spinner = Spinner("line" if self._is_ascii else "dots", style="green")
        super().__init__(console=console, transient=True, refresh_per_second=REDRAWS_PER_SECOND)

    def print_line(self, line: str, style: str) -> None:
        """Print a line above the bars, without interpreting markup in it."""
        self.refresh()  # Printing draws the bars again as they were last rendered.
        self.console.print(Text(line, style))

    def get_renderables(self) -> Iterator[Text]:
        # An area that is taller than the terminal could not be redrawn.
        tasks = self.tasks
        most = max(1, (self.console.height - 1) // 3) if tasks else 0
        for task in tasks[:most]:
            progress: ProgressSnapshot = task.fields["job"].snapshot()
            yield self._render_heading(task.description, task.fields["place"], progress.seconds)
            if progress.total is not None:
                yield self._render_bar(progress)
            if metrics := progress.describe_metrics():
                yield self._crop(Text("  " + printable("  ".join(metrics)), "cyan"))
        if others := Counter(task.description.partition(" [")[0] for task in tasks[most:]):
            counts = ", ".join(f"{name} {count}" for name, count in others.items())
            yield self._crop(Text(printable(f"  and {others.total()} more: {counts}"), "dim"))
        if self.phase and not tasks:
            yield self._render_heading(self.phase, "", time.monotonic() - self.phase_started)

    def _render_heading(self, name: str, place: str, seconds: float) -> Text:
        """Render the spinner, the name, the position and the elapsed time. Only the name is shortened."""
        suffix = Text("".join(f"  {part}" for part in (place, format_duration(seconds)) if part), "dim")
        spinner = self._spinner.render(time.monotonic())
        assert isinstance(spinner, Text)
        heading = Text.assemble(spinner, " ", (printable(name), "bold"))
        return self._crop(self._crop(heading, reserved=len(suffix)) + suffix)

    def _render_bar(self, progress: ProgressSnapshot) -> Text:
        width = min(WIDEST_BAR, self.console.width // 4)
        filled = min(width, width * progress.done // progress.total) if progress.total else width
        full, empty = "#-" if self._is_ascii else "━─"
        count = "  ".join(progress.describe_count())
        bar = Text.assemble((full * filled, "green"), (empty * (width - filled), "dim"))
        return self._crop(Text.assemble("  ", bar, "  ", count))

    def _crop(self, line: Text, reserved: int = 0) -> Text:
        """Shorten a line to the terminal's width, because a line that wraps could not be redrawn."""
        width = max(1, self.console.width - 1 - reserved)
        line.truncate(width, overflow="crop" if self._is_ascii else "ellipsis")
        return line
