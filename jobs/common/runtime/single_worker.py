"""Define `LoneWorker`, a child process that runs pickled calls. This file is also the script that it runs."""

from __future__ import annotations

import gc
import importlib
import os
import pickle
import signal
import sys
import traceback
from collections.abc import Iterable
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe, wait
from typing import Any


class WorkerDiedError(Exception):
    """The error for a worker process that exited before it returned a result."""


class LoneWorker:
    """A child process that runs one pickled call at a time.

    The process ends when `close` is called, when this object is garbage-collected, or when the parent exits.

    Args:
        preload: a module that the child imports at once, while the caller continues.
    """

    def __init__(self, preload: str = __name__) -> None:
        # This import is local because the child also runs this file, and can import nextscale only after it
        # has taken over the caller's `sys.path`.
        from nextscale.infra.hardware.gpu_reservation import NO_VISIBLE_GPUS
        from nextscale.infra.system.processes import Child

        self._channel, theirs = Pipe()
        command = [sys.executable, __file__, preload, *filter(None, sys.path)]
        with theirs:
            # The child uses one thread, as Ray's workers do, because floating-point sums depend on the number
            # of threads. It sees no GPU, because a unit that has reserved a GPU runs on Ray.
            environment = {"OMP_NUM_THREADS": "1", **os.environ, **NO_VISIBLE_GPUS}
            self._child = Child(command, grace=0, stdin=theirs, env=environment)
        self.close = self._child.close

    def call(self, pickled: bytes) -> Any:
        """Run a pickled function without arguments in the child process, and return its result.

        Raises:
            WorkerDiedError: the process ended before it answered.
            RuntimeError: the function raised an error, or could not be unpickled. The message includes the
                traceback.
        """
        self.send(pickled)
        return self.receive()

    def send(self, pickled: bytes) -> None:
        """Start a call as `call` does, without waiting for its result."""
        with suppress(OSError):  # `receive` reports that the process has died.
            self._channel.send_bytes(pickled)

    def receive(self) -> Any:
        """Wait for the result of the call that `send` has started, and raise errors as `call` does."""
        try:
            result, trace = self._channel.recv()
        except EOFError, OSError:
            raise WorkerDiedError from None
        if trace:
            raise RuntimeError(f"a worker cannot start its work\n{trace}")
        return result

    def why_dead(self) -> str | None:
        """Ping the child process. Return None if it answers, or the end of its output if it has died."""
        try:
            self.call(pickle.dumps(int))
        except WorkerDiedError:
            return self._child.printed()[-2000:]
        return None


def wait_for_any(workers: Iterable[LoneWorker]) -> LoneWorker:
    """Wait until one of the workers has a result or has died, and return that worker."""
    by_channel: dict[Any, LoneWorker] = {one._channel: one for one in workers}
    return by_channel[wait(list(by_channel))[0]]


def _serve(preload: str) -> None:
    """Import `preload`, then run the pickled calls that arrive on the socket passed as standard input."""
    # `nextscale up` also interrupts the caller, which then ends this process.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.set_threshold(50_000)  # Imports create many objects and little garbage.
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
