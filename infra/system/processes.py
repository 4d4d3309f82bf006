"""Start and stop child processes so that they end with their parent and leave no descendants behind."""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
import time
import weakref
from collections.abc import Sequence
from contextlib import suppress
from tempfile import TemporaryFile
from typing import IO, Any

import psutil

from nextscale.infra.system import tether
from nextscale.infra.system.terminal_text import printable

GRACE_SECONDS = 15
"""The time in seconds that processes get to exit after a request to stop, before they are killed."""

_PR_SET_CHILD_SUBREAPER = 36  # <linux/prctl.h>


class Child:
    """A subprocess whose whole process group is stopped when its owner goes away.

    The group is stopped on `close`, when this object is garbage-collected, and when this process ends, even
    by SIGKILL. The subprocess has its own session, so Ctrl-C reaches only the parent.

    Args:
        grace: the seconds between SIGTERM and SIGKILL. With 0, the group is killed at once.
        log: the file for the subprocess's output, closed with this object. Defaults to a temporary file.
        options: arguments for `subprocess.Popen`. By default, stdin is empty and output goes to the log.
    """

    def __init__(
        self,
        command: Sequence[str],
        grace: float = GRACE_SECONDS,
        log: IO[bytes] | None = None,
        **options: Any,
    ) -> None:
        self._log = log or TemporaryFile()  # noqa: SIM115
        weakref.finalize(self, self._log.close)
        options = {"stdin": subprocess.DEVNULL, "stdout": self._log, "stderr": self._log, **options}
        watched, lifeline = os.pipe()
        with open(watched, "rb"):
            self.process: subprocess.Popen[bytes] = subprocess.Popen(
                [sys.executable, "-I", "-S", tether.__file__, str(watched), str(grace), *command],
                pass_fds=(watched, *options.pop("pass_fds", ())),
                start_new_session=True,
                **options,
            )
        self.close = weakref.finalize(self, _end, self.process, grace, lifeline)
        """A function that stops the process group and waits until the subprocess has ended."""

    def is_running(self) -> bool:
        """Return whether the subprocess itself, ignoring its descendants, is still running."""
        return self.process.poll() is None

    def printed(self) -> str:
        """Return the last 64 KiB of the subprocess's log as text."""
        file, size = self._log.fileno(), 1 << 16
        return os.pread(file, size, max(0, os.fstat(file).st_size - size)).decode(errors="replace")

    def last_words(self) -> str:
        """Return the last three lines of the log, formatted as a suffix for a one-line error message.

        The result starts with a colon, or is empty if the log is empty.
        """
        lines = [line.strip() for line in self.printed()[-600:].splitlines() if line.strip()][-3:]
        return printable(f": {' | '.join(lines)}") if lines else ""

    def how_ended(self) -> str:
        """Describe how the subprocess ended, such as `exit status 3` or `Segmentation fault`.

        This text is stored in catalogues.
        """
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(10)  # The pipes of a process close shortly before it ends.
        status = self.process.returncode or 0
        # macOS appends the signal's number to its description, as in "Killed: 9".
        how = str(signal.strsignal(-status)).partition(":")[0] if status < 0 else f"exit status {status}"
        return f"{how}{', probably out of memory' if status == -signal.SIGKILL else ''}"


def _end(process: subprocess.Popen[bytes], grace: float, lifeline: int) -> None:
    def send(number: int) -> bool:
        process.poll()  # A process counts as running until it is reaped.
        return tether.signal_group(process.pid, number)

    with open(lifeline, "wb"), process:
        tether.escalate(send, signal.SIGTERM, grace)


def adopt_orphans() -> None:
    """Make this process the parent of any descendants that become orphans, so that none escapes (Linux)."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1)


def end_descendants() -> None:
    """Send SIGINT to all descendant processes, kill any left after a grace period, and wait for them all."""
    tether.escalate(_signal_descendants, signal.SIGINT, GRACE_SECONDS)
    kill_descendants()


def kill_descendants() -> None:
    """Send SIGKILL to all descendant processes, and wait until they are gone."""
    adopt_orphans()
    while _signal_descendants(signal.SIGKILL):
        time.sleep(0.05)


def reap() -> None:
    """Reap all ended child processes, including adopted ones, so that they no longer count as running."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _signal_descendants(number: int) -> bool:
    reap()
    descendants = psutil.Process().children(recursive=True)
    for process in descendants:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)
    return bool(descendants)
