"""Programs that the pages start. Whatever changes a home is the command that people would type."""

from __future__ import annotations

import importlib.util
import shlex
import socket
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.processes import Child
from nextscale.pipelines.cli.up import LOOPBACK, next_free

LINES = 12
"""Of a command's output, that the overview shows."""

_MAIN = "import sys; from nextscale.pipelines.cli.main import main; sys.exit(main())"


@dataclass(frozen=True)
class Told:
    """A command, its last lines, and its exit code; None while it runs."""

    command: str
    lines: str
    code: int | None


class Commands:
    """Runs one command of `nextscale` at a time, and TensorBoard."""

    def __init__(self, home: str, folder: Path) -> None:
        self._home, self._log, self._lock = home, folder / "command.log", threading.Lock()
        self._last: tuple[str, Child] | None = None
        self._board: tuple[int, Child] | None = None

    def start(self, *arguments: str) -> None:
        """Start a command on the home.

        Raises:
            UserError: another one runs.
        """
        with self._lock:
            self.require_idle()
            command = [sys.executable, "-P", "-u", "-c", _MAIN, *arguments, "--home", self._home]
            self._last = shlex.join(["nextscale", *arguments]), Child(command, log=self._log.open("w+b"))

    def require_idle(self) -> None:
        """Raise a UserError if a command runs."""
        if self._last and self._last[1].is_running():
            raise UserError("is still running", self._last[0], "Wait, or stop it on the Overview page")

    def told(self) -> Told | None:
        """How the last command stands."""
        if self._last is None:
            return None
        command, child = self._last
        code = child.process.poll()
        return Told(command, "\n".join(child.printed()[-8192:].splitlines()[-LINES:]), code)

    def stop(self) -> None:
        """Interrupt the command; started again, it continues."""
        if self._last:
            self._last[1].process.terminate()

    def tensorboard(self) -> str:
        """The address of a TensorBoard with the home's trainings, once it answers.

        Raises:
            UserError: it is not installed, or does not start.
        """
        if importlib.util.find_spec("tensorboard") is None:
            raise UserError("is not installed", "TensorBoard", "Run: pip install tensorboard")
        options = ["--logdir", storage.join(self._home, "checkpoints"), "--host", LOOPBACK]
        with self._lock:
            if self._board is None or not self._board[1].is_running():
                port = next_free(6005)
                command = [sys.executable, "-P", "-m", "tensorboard.main", *options, "--port", str(port)]
                self._board = port, Child(command)
            port, child = self._board
        while child.is_running():
            with socket.socket() as probe:
                if probe.connect_ex((LOOPBACK, port)) == 0:
                    return f"http://{LOOPBACK}:{port}/"
            time.sleep(0.2)
        raise UserError("did not start", "TensorBoard", f"To see why, run: tensorboard {shlex.join(options)}")

    def close(self) -> None:
        """End what still runs."""
        for _, child in filter(None, (self._last, self._board)):
            child.close()
