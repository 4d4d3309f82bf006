"""A worker process without Ray, for a stage with a single unit of work.

Ray takes seconds to start and has nothing to spread there. Yet the unit cannot run in the caller's process,
which must outlive a record that crashes its decoder. This file is also the worker's script.
"""

from __future__ import annotations

import gc
import importlib
import os
import pickle
import queue
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import traceback
import weakref
from multiprocessing.connection import Connection
from typing import IO, Any


class WorkerDiedError(Exception):
    """The worker's process has ended."""


class LoneWorker:
    """A process that makes one call at a time. It ends with `close`, this object or this process.

    Args:
        preload: a module that it imports at once, while the caller goes on.
    """

    def __init__(self, preload: str = __name__) -> None:
        ours, theirs = socket.socketpair()
        self._printed = tempfile.TemporaryFile()  # noqa: SIM115
        with theirs:
            process = subprocess.Popen(
                [sys.executable, __file__, preload, *filter(None, sys.path)],
                stdin=theirs.fileno(),
                stdout=self._printed,
                stderr=self._printed,
                # As Ray does: sums of floats depend on the number of threads.
                env={"OMP_NUM_THREADS": "1", **os.environ},
            )
        self._channel = Connection(ours.detach())
        self.close = weakref.finalize(self, _end, process, self._channel, self._printed)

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
            file = self._printed.fileno()
            return os.pread(file, 2000, max(0, os.fstat(file).st_size - 2000)).decode(errors="replace")
        return None


def _end(process: subprocess.Popen[bytes], channel: Connection, printed: IO[bytes]) -> None:
    channel.close()
    process.kill()
    process.wait()
    printed.close()


def _serve(preload: str) -> None:
    """Answer the calls that come through the socket that is standard input."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the caller too, which ends this process
    gc.set_threshold(50_000)  # imports make many objects, and little garbage
    channel = Connection(os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    calls: queue.SimpleQueue[bytes] = queue.SimpleQueue()

    def listen() -> None:  # also during a call, so that no work goes on after the caller was killed
        try:
            while True:
                calls.put(channel.recv_bytes())
        finally:
            os._exit(0)

    threading.Thread(target=listen, daemon=True).start()
    importlib.import_module(preload)
    while True:
        try:
            channel.send((pickle.loads(calls.get())(), None))
        except Exception:
            channel.send((None, traceback.format_exc()))


if __name__ == "__main__":
    sys.path[:] = sys.argv[2:]
    _serve(sys.argv[1])
