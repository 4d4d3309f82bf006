"""Run one `nextscale` command in the background for the web UI, and report its output."""

from __future__ import annotations

import re
import shlex
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile

from nextscale.infra.system.processes import Child

LINES = 12
"""The number of lines from the end of a command's output that the web UI shows."""

_POSITION = re.compile(r": started \(asset ([\d,]+) of ([\d,]+)\)$", re.MULTILINE)

_MAIN = "import sys; from nextscale.pipelines.cli.main import main; sys.exit(main())"


@dataclass(frozen=True)
class Told:
    """The status of a command: its command line, its last lines of output, and its exit code or None."""

    command: str
    lines: str
    code: int | None
    position: tuple[int, int] | None = None
    """The number of the asset that the command last started, and the number of assets in its run."""

    @property
    def last_line(self) -> str:
        """The last line of the output. If the command has failed, this is its error message."""
        return self.lines.rpartition("\n")[2]


class RunningCommand:
    """A `nextscale` command that starts on creation, and keeps its output in a temporary file in `folder`."""

    def __init__(self, arguments: Sequence[str], home: str, folder: Path) -> None:
        self.line = shlex.join(["nextscale", *arguments])
        self._position: tuple[int, int] | None = None
        self._ended: float | None = None
        command = [sys.executable, "-P", "-u", "-c", _MAIN, *arguments, "--home", home]
        self.child = Child(command, log=TemporaryFile(dir=folder))  # noqa: SIM115

    @property
    def seconds_since_end(self) -> float:
        """The time since `read_status` first found that the command has ended, or 0 until then."""
        return 0 if self._ended is None else time.monotonic() - self._ended

    def read_status(self) -> Told:
        """Return the command's exit code, if it has ended, and its latest output."""
        code, printed = self.child.process.poll(), self.child.printed()
        if code is not None and self._ended is None:
            self._ended = time.monotonic()
        # A long job pushes its first line out of the end of the log, so the position is kept.
        if last := _POSITION.match(printed, printed.rfind(": started (asset ")):
            self._position = (int(last[1].replace(",", "")), int(last[2].replace(",", "")))
        return Told(self.line, "\n".join(printed[-8192:].splitlines()[-LINES:]), code, self._position)
