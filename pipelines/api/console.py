"""Consoles and tables for the results of commands. The package `views` shows their progress.

Progress goes to stderr and results to stdout, so that `nextscale status --json | jq` works. Without a
terminal, no control characters are written.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from rich.console import Console
from rich.markup import escape
from rich.table import Table

if TYPE_CHECKING:
    from nextscale.assets.stage_result import StageResult
    from nextscale.infra.catalogue import Counts

PLAIN_WIDTH = 10_000
"""Width in columns of output to a file or a pipe, so that each row is one line. COLUMNS overrides it."""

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


def format_reasons(counts: Counts, most: int | None = None) -> str:
    """Reasons for rejection, most frequent first: `small 46, border 1`; all, or at `most` so many."""
    ranked = sorted(counts.rejected.items(), key=lambda pair: (-pair[1], pair[0]))
    shown = [f"{reason} {number:,}" for reason, number in ranked if number]
    return ", ".join(shown if most is None or len(shown) <= most else [*shown[:most], "..."])
