"""The script with which `processes.Child` starts a command: `python tether.py PIPE SECONDS COMMAND...`.

It forks a watcher, then becomes the command. The kernel closes the pipe however the parent ends, and the
watcher then ends the command's process group. A thread could not: code that hangs may hold the interpreter's
lock, and the command need not be Python. Only the standard library is imported, so that it starts quickly.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Callable


def escalate(send: Callable[[int], bool], request: int, seconds: float) -> None:
    """Ask processes to end, and kill those that are left after some seconds; with 0, kill them at once.

    `send` sends them a signal, and returns whether there were any.
    """
    deadline = time.monotonic() + seconds
    if seconds and send(request):
        while send(0) and time.monotonic() < deadline:
            time.sleep(0.05)
    send(signal.SIGKILL)


def signal_group(group: int, number: int) -> bool:
    """Send a signal to a process group; return whether it exists."""
    try:
        os.killpg(group, number)
    except (ProcessLookupError, PermissionError):  # macOS refuses if only zombies are left
        return False
    return True


if __name__ == "__main__":
    leader, pipe, command = os.getpid(), int(sys.argv[1]), sys.argv[3:]
    # The watcher is the parent's grandchild, because Ray kills the children of a worker that ends.
    if os.fork() == 0:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # `up` interrupts all its descendants
        os.setpgrp()  # it outlives the group, but stays in the session, so that the group's id is not reused
        os.dup2(pipe, 0)
        os.closerange(1, 1 << 16)  # or the command's pipes would stay open after its death
        os.read(0, 1)
        escalate(lambda number: signal_group(leader, number), signal.SIGTERM, float(sys.argv[2]))
        os._exit(0)
    os.close(pipe)
    try:
        os.execvp(command[0], command)
    except OSError as error:
        sys.exit(f"{command[0]}: {error.strerror}")
