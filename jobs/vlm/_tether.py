"""A script that becomes a command, and ends it with all its processes once its own input is closed.

That happens however the process that started it ends. Run it in a session of its own.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from contextlib import suppress

_GRACE = 10.0
"""Seconds between the request to end and the kill."""


def _watch(group: int) -> None:
    """Wait for the end of the input, then end a process group. This one leaves it, to outlive it."""
    os.setsid()
    sys.stdin.read()
    deadline = time.monotonic() + _GRACE
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, signal.SIGTERM)
        while time.monotonic() < deadline:
            time.sleep(0.05)
            os.killpg(group, 0)
        os.killpg(group, signal.SIGKILL)


if __name__ == "__main__":
    leader = os.getpid()
    # The watcher is the grandchild, because Ray kills the children of a worker that ends.
    if os.fork() == 0:
        _watch(leader)
        sys.exit()
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    try:
        os.execvp(sys.argv[1], sys.argv[1:])
    except OSError as error:
        sys.exit(f"{sys.argv[1]}: {error.strerror}")
