"""Start a child process in a test, read its output and stop it, each with a deadline."""

import os
import select
import signal
import subprocess
from contextlib import contextmanager

from tests.waiting import DEADLINE_SECONDS, wait_until

JOB_DEADLINE_SECONDS = 1800
"""The deadline for a whole training or a run of many stages."""


@contextmanager
def start_process(command, *, stop_signal=signal.SIGTERM, **options):
    """Yield a `subprocess.Popen`. If it still runs at the end of the block, send `stop_signal` and wait.

    A plain `with Popen(...)` waits without a deadline, so a failed assertion would turn into a hang.
    """
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.send_signal(stop_signal)
            try:
                process.wait(DEADLINE_SECONDS)
            finally:
                process.kill()


def wait_for_line(pipe, what, containing=""):
    """Return the next line of a child's pipe that contains the given text.

    The pipe is read byte by byte, so `communicate` still returns everything after that line.

    Args:
        pipe: the `stdout` or `stderr` of a `subprocess.Popen`.
        what: completes "waiting for ...".
        containing: lines without this text are skipped.

    Raises:
        AssertionError: the deadline has passed, or the pipe has been closed.
    """
    __tracebackhide__ = True
    received, poller = bytearray(), select.poll()
    poller.register(pipe, select.POLLIN)

    def describe_output():
        return f"Output so far: {received.decode(errors='replace')!r}"

    def read_next_byte():
        if not poller.poll(100):  # milliseconds
            return None
        byte = os.read(pipe.fileno(), 1)
        assert byte, f"The pipe was closed while the test was waiting for {what}.\n{describe_output()}"
        received.extend(byte)
        if byte != b"\n":
            return None
        line = received[received.rfind(b"\n", 0, -1) + 1 :].decode()
        return line if containing in line else None

    return wait_until(read_next_byte, what, interval=0, details=describe_output)
