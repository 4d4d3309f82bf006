"""Run a command so that its process group ends when its parent does.

`processes.Child` starts this script as `python tether.py PIPE SECONDS COMMAND...`. The script forks a watcher
process, and then replaces itself with the command. When the parent ends for any reason, the kernel closes the
pipe, and the watcher ends the command's process group. A thread could not do this, because hanging code may
hold the GIL, and the command need not be Python. The script imports only the standard library, so that it
starts quickly.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Callable


def escalate(send: Callable[[int], bool], request: int, seconds: float) -> None:
    """Send the signal `request` to some processes, and send SIGKILL if they remain after `seconds`.

    With 0 seconds, SIGKILL is sent at once. `send(signal)` must signal the processes, and return whether any
    of them still exist.
    """
    deadline = time.monotonic() + seconds
    if seconds and send(request):
        while send(0) and time.monotonic() < deadline:
            time.sleep(0.05)
    send(signal.SIGKILL)


def signal_group(group: int, number: int) -> bool:
    """Send a signal to a process group, and return whether the group exists."""
    try:
        os.killpg(group, number)
    except ProcessLookupError, PermissionError:  # macOS refuses if only zombies are left.
        return False
    return True


if __name__ == "__main__":
    leader, pipe, command = os.getpid(), int(sys.argv[1]), sys.argv[3:]
    # The watcher is the parent's grandchild, because Ray kills the direct children of a worker that ends.
    if os.fork() == 0:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # `nextscale up` interrupts all its descendants.
        # Leave the group in order to outlive it. Staying in the session prevents reuse of the group's id.
        os.setpgrp()
        os.dup2(pipe, 0)
        os.closerange(1, 1 << 16)  # Otherwise the command's pipes would stay open after it dies.
        os.read(0, 1)
        escalate(lambda number: signal_group(leader, number), signal.SIGTERM, float(sys.argv[2]))
        os._exit(0)
    os.close(pipe)
    try:
        os.execvp(command[0], command)
    except OSError as error:
        sys.exit(f"{command[0]}: {error.strerror}")
