"""Run a command for as long as the calling process lives, then end it and everything that it started.

Usage: `python -m nextscale.pipelines.cli.supervisor PIPE COMMAND...`, where PIPE is a file descriptor. The
caller writes to the pipe to end the command. If the caller dies, the kernel closes the pipe, which has the
same effect.

Start the supervisor in its own session, because it kills its whole process group. Unlike `Child`, which ends
only a process group, it also finds processes that have started a session of their own.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys

from nextscale.infra.system.processes import adopt_orphans, end_descendants, reap

_POLL_SECONDS = 0.2


def main() -> None:
    """Run the command until it exits or the caller ends it, then kill all of its remaining processes."""
    pipe, command = int(sys.argv[1]), sys.argv[2:]
    asked: list[int] = []
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: asked.append(number))
    adopt_orphans()
    process = subprocess.Popen(command)
    while process.poll() is None and not asked and not select.select([pipe], [], [], _POLL_SECONDS)[0]:
        reap()
    end_descendants()
    # Where orphans cannot be adopted (macOS), they are still in this process group, as are we.
    os.killpg(0, signal.SIGKILL)


if __name__ == "__main__":
    main()
