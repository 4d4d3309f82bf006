"""Provide a rich console that stays connected to the user's terminal for a whole run.

During a run, Dagster points the file descriptors 1 and 2 at its compute logs. A console on `sys.stderr` then
finds that it has no terminal, and stops drawing. This console draws on its own copy of the descriptor.
"""

from __future__ import annotations

import io
import os
import sys
from contextlib import suppress
from typing import IO, cast

from rich.console import Console, ConsoleDimensions


class TerminalConsole(Console):
    """A rich console that keeps writing to the original stderr terminal, even after stderr is redirected."""

    def __init__(self) -> None:
        self._stream = _TerminalStream()
        # With `soft_wrap`, the terminal wraps long lines, so that a path in one can be copied whole.
        file = cast("IO[str]", self._stream)
        super().__init__(file=file, highlight=False, force_interactive=True, soft_wrap=True)

    @property  # type: ignore[misc]
    def size(self) -> ConsoleDimensions:
        """The terminal's current size. Rich would ask the standard descriptors, which are redirected."""
        with suppress(OSError):
            columns, lines = os.get_terminal_size(self._stream.fileno())
            if columns and lines:
                return ConsoleDimensions(columns, lines)
        return super().size


class _TerminalStream(io.TextIOBase):
    """An unbuffered text stream on a copy of stderr's descriptor. Writing to it never raises."""

    def __init__(self) -> None:
        self._descriptor = os.dup(2)
        self._encoding = sys.stderr.encoding

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return self._encoding

    def isatty(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def write(self, text: str) -> int:
        data = text.encode(self._encoding, "backslashreplace")
        # A terminal that was closed must not fail the job, which may be writing its last checkpoint.
        with suppress(OSError):
            while data:
                data = data[os.write(self._descriptor, data) :]
        return len(text)

    def close(self) -> None:
        if not self.closed:
            os.close(self._descriptor)
        super().close()
