"""Wait for a condition in a test, with a deadline and a message that says what was awaited."""

import time

import psutil

DEADLINE_SECONDS = 300
"""Far more than a busy machine needs, so that reaching it means a hang and not a slow run."""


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
