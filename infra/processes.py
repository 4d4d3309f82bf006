"""Child processes that end with their parent, and leave no descendants behind."""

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

from nextscale.infra import tether
from nextscale.infra.terminal_text import printable

GRACE_SECONDS = 15
"""How long processes may take to end before they are killed."""

_PR_SET_CHILD_SUBREAPER = 36  # <linux/prctl.h>


class Child:
    """A command and its process group, which end with `close`, this object or this process, even by SIGKILL.

    It has a session of its own, so Ctrl-C reaches only the parent.

    Args:
        grace: seconds between SIGTERM and SIGKILL; with 0, it is killed at once.
        log: a file that is closed with this object; default: a temporary one.
        options: for `subprocess.Popen`. By default, it has no input, and prints to the log.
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
        """End it, and wait until it has ended."""

    def is_running(self) -> bool:
        """Whether the command itself has not ended."""
        return self.process.poll() is None

    def printed(self) -> str:
        """The end of the log."""
        file, size = self._log.fileno(), 1 << 16
        return os.pread(file, size, max(0, os.fstat(file).st_size - size)).decode(errors="replace")

    def last_words(self) -> str:
        """A colon and the last lines of the log, as the end of a one-line error; empty if the log is."""
        lines = [line.strip() for line in self.printed()[-600:].splitlines() if line.strip()][-3:]
        return printable(f": {' | '.join(lines)}") if lines else ""

    def how_ended(self) -> str:
        """Such as `exit status 3` or `Segmentation fault`. Catalogues store these words."""
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(10)  # its pipes close before it has ended
        status = self.process.returncode or 0
        how = signal.strsignal(-status) if status < 0 else f"exit status {status}"
        return f"{how}{', probably out of memory' if status == -signal.SIGKILL else ''}"


def _end(process: subprocess.Popen[bytes], grace: float, lifeline: int) -> None:
    def send(number: int) -> bool:
        process.poll()  # until it is reaped, it counts as running
        return tether.signal_group(process.pid, number)

    with open(lifeline, "wb"), process:
        tether.escalate(send, signal.SIGTERM, grace)


def adopt_orphans() -> None:
    """Adopt descendants that lose their parent, so that none escapes (Linux)."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1)


def end_descendants() -> None:
    """Interrupt all descendants, kill those that do not end in time, and wait until all are gone."""
    tether.escalate(_signal_descendants, signal.SIGINT, GRACE_SECONDS)
    kill_descendants()


def kill_descendants() -> None:
    """Kill all descendants and wait until they are gone."""
    adopt_orphans()
    while _signal_descendants(signal.SIGKILL):
        time.sleep(0.05)


def reap() -> None:
    """Reap children that have ended, adopted ones too: until then they count as running."""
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
