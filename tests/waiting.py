"""Wait for a condition in a test, with a deadline and a message that says what was awaited."""

import os
import select
import signal
import subprocess
import time
from contextlib import contextmanager

import psutil

DEADLINE_SECONDS = 300
"""Far more than a busy machine needs, so that reaching it means a hang and not a slow run."""

JOB_DEADLINE_SECONDS = 1800
"""The deadline for a whole job or the start of a cluster, which may take minutes even on an idle machine."""


def wait_until(condition, what, *, seconds=DEADLINE_SECONDS, interval=0.02, process=None, details=None):
    """Call `condition` until it returns a true value, and return that value.

    Args:
        condition: a function without arguments.
        what: completes "waiting for ...", such as "the checkpoint of step 4".
        seconds: the deadline.
        interval: the seconds between two calls.
        process: a `subprocess.Popen` that must bring the condition about. If it exits first, the wait fails
            at once.
        details: a function that returns more text for the failure, such as a log or the content of a page.

    Raises:
        AssertionError: the deadline has passed, or `process` has exited.
    """
    __tracebackhide__ = True
    deadline = time.monotonic() + seconds
    while True:
        # Polled first, because a process may meet the condition just before it exits.
        exit_code = process.poll() if process else None
        if value := condition():
            return value
        if exit_code is not None:
            problem = f"The process exited with code {exit_code} while the test was waiting for {what}."
        elif time.monotonic() > deadline:
            problem = f"Timed out after {seconds:g} s waiting for {what}."
        else:
            time.sleep(interval)
            continue
        raise AssertionError(f"{problem}\n{details()}" if details else problem)


def is_running(pid):
    """Return whether a process exists and is not a zombie."""
    try:
        return psutil.Process(int(pid)).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def wait_for_exit(pids, what):
    """Wait until all of these processes have exited. They need not be children of this process."""
    __tracebackhide__ = True
    pids = list(pids)
    wait_until(
        lambda: not any(map(is_running, pids)),
        f"{what} to exit",
        details=lambda: f"Still running: {[pid for pid in pids if is_running(pid)]}",
    )


def wait_for_process(process, what, *, seconds=DEADLINE_SECONDS, details=None):
    """Wait until a `subprocess.Popen` has exited, and return its exit code.

    The process is killed at the deadline, because a `with Popen(...)` block would wait for it again.
    """
    __tracebackhide__ = True
    try:
        wait_until(lambda: process.poll() is not None, f"{what} to exit", seconds=seconds, details=details)
    except AssertionError:
        process.kill()
        raise
    return process.returncode


def wait_for_thread(thread, what, *, seconds=DEADLINE_SECONDS):
    """Wait until a thread has ended."""
    __tracebackhide__ = True
    thread.join(seconds)
    assert not thread.is_alive(), f"Timed out after {seconds:g} s waiting for {what} to end."


def wait_for_line(pipe, what, containing="", *, seconds=DEADLINE_SECONDS):
    """Return the next line of a child's pipe that contains the given text.

    The pipe is read byte by byte, so `communicate` still returns everything after that line.

    Args:
        pipe: the `stdout` or `stderr` of a `subprocess.Popen`.
        what: completes "waiting for ...".
        containing: lines without this text are skipped.
        seconds: the deadline.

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

    return wait_until(read_next_byte, what, seconds=seconds, interval=0, details=describe_output)


@contextmanager
def child_process(command, *, stop_signal=signal.SIGKILL, **options):
    """Start a `subprocess.Popen`. If it still runs at the end of the block, send `stop_signal` and wait.

    A plain `with Popen(...)` waits without a deadline, so a failed assertion would turn into a hang.
    """
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.send_signal(stop_signal)
            wait_for_process(process, "the stopped child process")
