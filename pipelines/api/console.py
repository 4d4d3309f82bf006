"""Create the rich consoles and tables that show the results of commands. `views/` shows their progress.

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
    from nextscale.infra.outputs.catalogue import Counts

PLAIN_WIDTH = 10_000
"""The console width for a file or a pipe: so wide that no table row wraps. `$COLUMNS` overrides it."""

COUNTS = ("in", "kept", "rejected", "errored")


def make_console() -> Console:
    """Create a console for results on stdout, with colour only on a terminal."""
    if sys.stdout.isatty():
        return Console(highlight=False)
    width = None if "COLUMNS" in os.environ else PLAIN_WIDTH
    return Console(highlight=False, no_color=True, force_terminal=False, width=width)


@contextmanager
def stdout_to_stderr() -> Iterator[None]:
    """Redirect stdout to stderr within the block, so that libraries cannot print into a command's result.

    The file descriptor itself is redirected, which also covers C++ code and child processes.
    """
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
    """Create an empty table from the titles of its left text columns, number columns and right text columns.

    Number columns are right-aligned and never truncated. Text columns wrap.
    """
    table = Table(box=None, pad_edge=False, header_style="bold")
    for name in left:
        table.add_column(name, overflow="fold")
    for name in numbers:
        table.add_column(name, justify="right", no_wrap=True)
    for name in right:
        table.add_column(name, overflow="fold")
    return table


def stage_table(results: Sequence[StageResult]) -> Table:
    """Build a table of a run's results, with the record counts and time of each asset and partition."""
    table = start_table(("asset",), (*COUNTS, "time"))
    for r in results:
        spent = "reused" if r.reused else f"{r.seconds:,.1f} s"
        table.add_row(escape(title(r.asset, r.partition)), *count_cells(r.counts), spent)
    return table


def count_cells(counts: Counts | None) -> list[str]:
    """Format the in, kept, rejected and errored counts as table cells, which are empty without counts."""
    if counts is None:
        return [""] * len(COUNTS)
    return [f"{n:,}" for n in (counts.total, counts.kept, sum(counts.rejected.values()), counts.errored)]


def title(asset: str, partition: str | None) -> str:
    """Return the display name of an asset and its partition, such as `tokens/t2i [t2i-0000|demo]`."""
    return f"{asset} [{partition}]" if partition else asset


def format_reasons(counts: Counts) -> str:
    """Format the rejection reasons with their counts, most frequent first: `small 46, border 1`."""
    ranked = sorted(counts.rejected.items(), key=lambda pair: (-pair[1], pair[0]))
    return ", ".join(f"{reason} {number:,}" for reason, number in ranked if number)
