"""Stop a training gracefully: after its current step, and with a checkpoint.

A stop request is a file in the training's output, so anyone who can write to the home can make one, from any
machine. This module does not import torch.
"""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from nextscale.infra.errors import one_line
from nextscale.infra.files import storage

_FILE = "stop"
_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_REMOTE_SECONDS = 5
"""The minimum number of seconds between checks for a stop request in remote storage."""


def ask_to_stop(output: str) -> None:
    """Ask the training in the folder `output` to write a checkpoint after its current step, and end."""
    storage.publish_bytes(storage.join(output, _FILE), b"")


class StopRequest:
    """A callable that checks whether a training was asked to stop. It is cheap enough for every step."""

    def __init__(self, output: str) -> None:
        self._uri, self._next = storage.join(output, _FILE), 0.0

    def __call__(self) -> bool:
        """Return whether the stop file exists. A storage error counts as no request."""
        if time.monotonic() >= self._next:
            self._next = time.monotonic() + _REMOTE_SECONDS * storage.is_remote(self._uri)
            with suppress(Exception):
                return storage.exists(self._uri)
        return False


@contextmanager
def stop_on_signals(
    output: str, has_begun: Callable[[], bool], log: Callable[[str], None]
) -> Iterator[Callable[[], None]]:
    """Turn Ctrl-C, SIGTERM and SIGHUP into a stop request, which is removed when the block ends.

    A signal before the first step interrupts at once, and so does Ctrl-C after an earlier signal. A repeated
    SIGTERM or SIGHUP does not, because shells, `timeout` and batch scripts often deliver these twice. Signals
    that the process ignores, as under `nohup`, stay ignored.

    Yields a function that installs the handlers again, in case a library has replaced them.

    Raises:
        KeyboardInterrupt: a signal has arrived. It also replaces any error that follows the signal.
    """
    ended = threading.Event()
    asking = threading.Thread(target=_ask_or_interrupt, args=(output, log, ended), daemon=True)
    handlers = _SignalHandlers(asking, has_begun)
    # a run that was killed before it could stop leaves its request behind
    storage.tidy(storage.join(output, _FILE))
    handlers.install()
    try:
        yield handlers.install
    except Exception as error:
        if handlers.is_signalled:  # the signal may have ended the workers too
            with suppress(OSError):
                log(f"the training ended before it could write a checkpoint ({one_line(error)})")
            raise KeyboardInterrupt from error
        raise
    else:
        if handlers.is_signalled:
            asking.join()
            raise KeyboardInterrupt
    finally:
        ended.set()
        handlers.restore()
        storage.tidy(storage.join(output, _FILE))


class _SignalHandlers:
    """The handlers that turn Ctrl-C, SIGTERM and SIGHUP into a request to stop the training gracefully.

    They start the thread `asking`, which makes the request. `stop_on_signals` installs them.
    """

    def __init__(self, asking: threading.Thread, has_begun: Callable[[], bool]) -> None:
        self._asking, self._has_begun = asking, has_begun
        self.is_signalled = False
        is_main = threading.current_thread() is threading.main_thread()  # other threads cannot set handlers
        before = {number: signal.getsignal(number) for number in _SIGNALS if is_main}
        # None stands for a handler that was not set from Python, and could not be restored.
        self._before = {number: one for number, one in before.items() if one not in (None, signal.SIG_IGN)}

    def install(self) -> None:
        for number in self._before:
            signal.signal(number, self._handle)

    def restore(self) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)

    def _handle(self, number: int, _frame: object) -> None:
        if not self._has_begun() or (self.is_signalled and number == signal.SIGINT):
            raise KeyboardInterrupt
        if not self.is_signalled:
            self.is_signalled = True
            # The request is written in another thread, because this one may hold a lock of the log or the
            # storage.
            self._asking.start()


def _ask_or_interrupt(output: str, log: Callable[[str], None], ended: threading.Event) -> None:
    try:
        ask_to_stop(output)
    except Exception:  # a checkpoint could not be written either, so stop at once
        if not ended.is_set():  # After a second Ctrl-C, the signal would hit whatever runs next.
            signal.raise_signal(signal.SIGINT)
    else:
        with suppress(OSError):  # the terminal may be closed
            log("stopping after this step, with a checkpoint; interrupt again to stop at once")
