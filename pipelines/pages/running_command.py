"""Run one `nextscale` command in the background for the web UI, and report its output."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile

from nextscale.infra.system.processes import Child

LINES = 12
"""The number of lines from the end of a command's output that the web UI shows."""

_MAIN = "import sys; from nextscale.pipelines.cli.main import main; sys.exit(main())"


@dataclass(frozen=True)
class Told:
    """The status of a command: its command line, its last lines of output, and its exit code or None."""

    command: str
    lines: str
    code: int | None

    @property
    def last_line(self) -> str:
        """The last line of the output. If the command has failed, this is its error message."""
        return self.lines.rpartition("\n")[2]


class RunningCommand:
    """A `nextscale` command that starts on creation, and keeps its output in a temporary file in `folder`."""

    def __init__(self, arguments: Sequence[str], home: str, folder: Path) -> None:
        self.line = shlex.join(["nextscale", *arguments])
        command = [sys.executable, "-P", "-u", "-c", _MAIN, *arguments, "--home", home]
        self.child = Child(command, log=TemporaryFile(dir=folder))  # noqa: SIM115

    def read_status(self) -> Told:
        """Return the command's exit code, if it has ended, and its latest output."""
        code = self.child.process.poll()
        return Told(self.line, "\n".join(self.child.printed()[-8192:].splitlines()[-LINES:]), code)
