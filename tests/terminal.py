"""Run a command on a real pseudo-terminal, and read its screen through a terminal emulator."""

import fcntl
import os
import pty
import re
import select
import signal
import struct
import termios
import threading
from contextlib import contextmanager

import pyte

from tests.waiting import JOB_DEADLINE_SECONDS, child_process, wait_for_process, wait_for_thread, wait_until

ROWS = 200
"""Enough that the output of a small run does not scroll off the screen."""


class Terminal:
    """The user's side of a pseudo-terminal."""

    def __init__(self, descriptor, columns):
        self.process = None
        self._descriptor, self._screen = descriptor, pyte.Screen(columns, ROWS)
        self._lock, self._closing = threading.Lock(), threading.Event()
        self.resize(columns)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def screen(self):
        """Return the text that the terminal shows now."""
        with self._lock:
            return "\n".join(line.rstrip() for line in self._screen.display).rstrip()

    def shows_cursor(self):
        return not self._screen.cursor.hidden

    def wait_for(self, pattern):
        """Return the match of a regular expression, once the screen of the running command has one."""
        return wait_until(
            lambda: re.search(pattern, self.screen(), re.MULTILINE),
            f"{pattern!r} on the screen",
            seconds=JOB_DEADLINE_SECONDS / 3,
            interval=0.2,
            process=self.process,
            details=self.screen,
        )

    def wait_for_exit(self):
        """Return the command's exit code. The screen then holds all of its output."""
        wait_for_process(self.process, "the command", seconds=JOB_DEADLINE_SECONDS, details=self.screen)
        self.close()
        return self.process.returncode

    def resize(self, columns):
        with self._lock:
            self._screen.resize(ROWS, columns)
            fcntl.ioctl(self._descriptor, termios.TIOCSWINSZ, struct.pack("4H", ROWS, columns, 0, 0))

    def press_ctrl_c(self):
        os.write(self._descriptor, b"\x03")

    def close(self):
        """Close the terminal, as closing its window does: the command gets SIGHUP, and its writes fail."""
        if not self._closing.is_set():
            self._closing.set()
            wait_for_thread(self._reader, "the terminal's reader")
            os.close(self._descriptor)

    def _read(self):
        stream = pyte.ByteStream(self._screen)
        for data in iter(self._receive, None):
            with self._lock:
                stream.feed(data)

    def _receive(self):
        """Return the next output, which may be empty, or None once the terminal is closed and drained."""
        if not select.select([self._descriptor], [], [], 0.1)[0]:
            return None if self._closing.is_set() else b""
        try:
            return os.read(self._descriptor, 65536)
        except OSError:  # Every process has closed the other side.
            return None


@contextmanager
def run_on_terminal(command, columns=80, **options):
    """Start a command in a new session, whose controlling terminal is the `Terminal` that is yielded."""
    ours, theirs = pty.openpty()
    terminal = Terminal(ours, columns)
    environment = {name: value for name, value in os.environ.items() if name not in ("COLUMNS", "LINES")}
    with child_process(
        command,
        stop_signal=signal.SIGKILL,
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        env=environment | {"TERM": "xterm-256color"},
        start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
        **options,
    ) as terminal.process:
        os.close(theirs)
        try:
            yield terminal
        finally:
            terminal.close()
