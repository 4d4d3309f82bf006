"""Start and track the subprocesses of the web UI: `nextscale` commands and TensorBoard.

To run, train, export or forget, the UI starts the same command that a user would type.
"""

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
"""The number of lines from the end of a command's output that the Overview page shows."""

_MAIN = "import sys; from nextscale.pipelines.cli.main import main; sys.exit(main())"


@dataclass(frozen=True)
class Told:
    """The status of a command: its command line, its last lines of output, and its exit code or None."""

    command: str
    lines: str
    code: int | None


class Commands:
    """A runner for the web UI's subprocesses: one `nextscale` command at a time, and TensorBoard."""

    def __init__(self, home: str, folder: Path) -> None:
        self._home, self._log, self._lock = home, folder / "command.log", threading.Lock()
        self._last: tuple[str, Child] | None = None
        self._board: tuple[int, Child] | None = None

    def start(self, *arguments: str) -> None:
        """Start `nextscale` with the given arguments on the home, in the background.

        Raises:
            UserError: another command is still running.
        """
        with self._lock:
            self.require_idle()
            command = [sys.executable, "-P", "-u", "-c", _MAIN, *arguments, "--home", self._home]
            self._last = shlex.join(["nextscale", *arguments]), Child(command, log=self._log.open("w+b"))

    def require_idle(self) -> None:
        """Raise a `UserError` if a command is still running."""
        if self._last and self._last[1].is_running():
            raise UserError("is still running", self._last[0], "Wait, or stop it on the Overview page")

    def told(self) -> Told | None:
        """Return the status and latest output of the last command, or None if no command was started."""
        if self._last is None:
            return None
        command, child = self._last
        code = child.process.poll()
        return Told(command, "\n".join(child.printed()[-8192:].splitlines()[-LINES:]), code)

    def stop(self) -> None:
        """Interrupt the running command. It resumes its work if it is started again."""
        if self._last:
            self._last[1].process.terminate()

    def tensorboard(self) -> str:
        """Start TensorBoard for the home's trainings if it is not running, and return its URL once it is up.

        Raises:
            UserError: TensorBoard is not installed, or does not start.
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
        """Stop the command and TensorBoard if they are still running."""
        for _, child in filter(None, (self._last, self._board)):
            child.close()
