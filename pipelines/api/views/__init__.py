"""Show the live progress of a command on stderr.

A *view* displays one command. It gives each job a reporter, and prints one line for each finished output.
Between jobs it shows the command's *phase*, such as "listing the sources".

Read the `View` protocol below first. `bars.py` implements it for terminals, and `lines.py` for pipes, log
files and notebooks.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Protocol, Self

from nextscale.infra.reporter import Reporter
from nextscale.pipelines.api.views.bars import BarView
from nextscale.pipelines.api.views.lines import LineView
from nextscale.pipelines.api.views.position import RunPosition
from nextscale.pipelines.api.views.terminal import TerminalConsole

if TYPE_CHECKING:
    from nextscale.assets.stage_result import StageResult


class View(Protocol):
    """The interface of a command's progress display, which is active while used as a context manager."""

    position: RunPosition

    def show_phase(self, phase: str) -> None:
        """Set the text that describes the command's work while no job is running."""

    def watch(self, asset: str, partition: str | None) -> Reporter:
        """Start displaying a job, and return the reporter to which the job sends its progress."""

    def unwatch(self, asset: str, partition: str | None) -> None:
        """Stop showing a job, without a line about its result."""

    def finish(self, result: StageResult) -> None:
        """Show that an asset is finished, whether built or reused."""

    def __enter__(self) -> Self: ...

    def __exit__(self, *_: object) -> None: ...


def make_view() -> View:
    """Create a view with progress bars if stderr is a terminal that can redraw, else with plain lines."""
    if sys.stderr.isatty() and os.isatty(2) and os.environ.get("TERM") not in ("dumb", "unknown"):
        return BarView(TerminalConsole())
    return LineView()
