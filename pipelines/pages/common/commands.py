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
from collections.abc import Sequence
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.system.processes import Child
from nextscale.pipelines.cli.up import LOOPBACK, next_free
from nextscale.pipelines.pages.common.running_command import RunningCommand
from nextscale.pipelines.pages.common.running_command import Told as Told
from nextscale.pipelines.pages.training.launch_queue import LaunchQueue

MAX_EXPORTS = 2
"""The maximum number of exports that run at once. Each loads a model."""

SUCCESS_SECONDS = 300


class Commands:
    """A runner for the web UI's subprocesses: one pipeline command at a time, exports, and TensorBoard."""

    def __init__(self, home: str, folder: Path) -> None:
        self._home, self._folder, self._lock = home, folder, threading.Lock()
        self._last: RunningCommand | None = None
        self._exports: dict[str, RunningCommand] = {}
        self._board: tuple[int, Child] | None = None
        self.queue = LaunchQueue(home, self.start, self.is_busy)
        """The queue of launches, which run one at a time."""

    def start(self, *arguments: str) -> RunningCommand:
        """Start `nextscale` with the given arguments on the home, in the background.

        Raises:
            UserError: another command is still running.
        """
        with self._lock:
            self.require_idle()
            self._last = RunningCommand(arguments, self._home, self._folder)
            return self._last

    def start_beside(self, name: str, arguments: Sequence[str]) -> None:
        """Start an export beside any other command, unless the export with that name is running.

        Raises:
            UserError: too many exports are running.
        """
        with self._lock:
            running = [own for own, command in self._exports.items() if command.child.is_running()]
            if name in running:
                return
            if len(running) >= MAX_EXPORTS:
                raise UserError(f"{len(running)} exports are running", fix="Wait until one has finished")
            self._exports[name] = RunningCommand(arguments, self._home, self._folder)

    def read_exports(self) -> dict[str, Told]:
        """Return the status of each export that the web UI has started, by its name."""
        return {name: command.read_status() for name, command in self._exports.copy().items()}

    def is_busy(self) -> bool:
        """Return whether the command from `start` is still running."""
        return (last := self._last) is not None and last.child.is_running()

    def require_idle(self) -> None:
        """Raise a `UserError` if a command is still running."""
        if self._last and self.is_busy():
            raise UserError("is still running", self._last.line, "Wait, or stop it on the Overview page")

    def require_settled(self) -> None:
        """Raise a `UserError` if a running or queued command could overwrite a change of the recipe."""
        self.require_idle()
        if any(one.state != "failed" for one in self.queue.read()):
            raise UserError("the queue is not empty", fix="Wait, or cancel its requests on the Training page")

    def told(self) -> Told | None:
        """Return the status and latest output of the last command, or None if there is nothing to report.

        A success is reported for `SUCCESS_SECONDS`, and a failure until it is dismissed.
        """
        if (last := self._last) is None:
            return None
        status = last.read_status()
        return None if status.code == 0 and last.seconds_since_end > SUCCESS_SECONDS else status

    def dismiss(self) -> None:
        """Stop reporting the last command, unless it is still running."""
        with self._lock:
            if not self.is_busy():
                self._last = None

    def stop(self) -> None:
        """Interrupt the running command. It resumes its work if it is started again."""
        if self._last:
            self.queue.expect_stop()
            self._last.child.process.terminate()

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
        """Stop the commands and TensorBoard if they are still running."""
        for command in filter(None, (self._last, *self._exports.values())):
            command.child.close()
        if self._board:
            self._board[1].close()
