"""A worker process without Ray, for a stage with a single unit of work.

Ray takes seconds to start and has nothing to spread there. Yet the unit cannot run in the caller's process,
which must outlive a record that crashes its decoder. This file is also the worker's script.
"""

from __future__ import annotations

import gc
import importlib
import os
import pickle
import signal
import sys
import traceback
from multiprocessing.connection import Connection, Pipe
from typing import Any


class WorkerDiedError(Exception):
    """The worker's process has ended."""


class LoneWorker:
    """A process that makes one call at a time. It ends with `close`, this object or this process.

    Args:
        preload: a module that it imports at once, while the caller goes on.
    """

    def __init__(self, preload: str = __name__) -> None:
        # Not at the top: the worker can import our package only once it has the caller's `sys.path`.
        from nextscale.infra.processes import Child

        self._channel, theirs = Pipe()
        command = [sys.executable, __file__, preload, *filter(None, sys.path)]
        with theirs:
            # One thread, as on Ray: sums of floats depend on the number of threads.
            self._child = Child(command, grace=0, stdin=theirs, env={"OMP_NUM_THREADS": "1", **os.environ})
        self.close = self._child.close

    def call(self, pickled: bytes) -> Any:
        """The result of a pickled function without arguments.

        Raises:
            WorkerDiedError: the process ended before it answered.
            RuntimeError: the call raised an error, or could not be unpickled; includes the traceback.
        """
        try:
            self._channel.send_bytes(pickled)
            result, trace = self._channel.recv()
        except (EOFError, OSError):
            raise WorkerDiedError from None
        if trace:
            raise RuntimeError(f"a worker cannot start its work\n{trace}")
        return result

    def why_dead(self) -> str | None:
        """Wait until it answers: None if it does, else the end of what it printed."""
        try:
            self.call(pickle.dumps(int))
        except WorkerDiedError:
            return self._child.printed()[-2000:]
        return None


def _serve(preload: str) -> None:
    """Answer the calls that come through the socket that is standard input."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # `up` interrupts the caller too, which ends this process
    gc.set_threshold(50_000)  # imports make many objects, and little garbage
    channel = Connection(os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    importlib.import_module(preload)
    while True:
        call = channel.recv_bytes()
        try:
            channel.send((pickle.loads(call)(), None))
        except Exception:
            channel.send((None, traceback.format_exc()))


if __name__ == "__main__":
    sys.path[:] = sys.argv[2:]
    _serve(sys.argv[1])
