"""Stop a training after its current step, with a checkpoint.

The request is a file in the training's output, so anyone who can write to the home can make it, from any
machine. Imports no torch.
"""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from nextscale.infra import storage

_FILE = "stop"
_REMOTE_SECONDS = 5
"""Between two looks into a bucket."""


def ask_to_stop(output: str) -> None:
    """Make the training that publishes to `output` write a checkpoint and end."""
    storage.publish_bytes(storage.join(output, _FILE), b"")


class StopRequest:
    """Tells whether a training was asked to stop; cheap enough for every step."""

    def __init__(self, output: str) -> None:
        self._uri, self._next = storage.join(output, _FILE), 0.0

    def __call__(self) -> bool:
        """A storage that fails has no request."""
        if time.monotonic() >= self._next:
            self._next = time.monotonic() + _REMOTE_SECONDS * storage.is_remote(self._uri)
            with suppress(Exception):
                return storage.exists(self._uri)
        return False


@contextmanager
def stoppable(output: str, has_begun: Callable[[], bool], log: Callable[[str], None]) -> Iterator[None]:
    """Turn the first Ctrl-C or SIGTERM after a step into a request. No request outlives the block.

    Raises:
        KeyboardInterrupt: at the end of the block if there was such a signal, and at once for any other.
    """
    asking = threading.Thread(target=_ask_or_interrupt, args=(output, log), daemon=True)

    def on_signal(*_: object) -> None:
        if asking.ident or not has_begun():
            raise KeyboardInterrupt
        asking.start()  # not in this thread, which may hold a lock of the log or the storage

    numbers = (signal.SIGINT, signal.SIGTERM) if threading.current_thread() is threading.main_thread() else ()
    handlers = {number: handler for number in numbers if callable(handler := signal.getsignal(number))}
    storage.tidy(storage.join(output, _FILE))  # of a run that was killed before it could stop
    for number in handlers:
        signal.signal(number, on_signal)
    try:
        yield
        if asking.ident:
            asking.join()
            raise KeyboardInterrupt
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
        storage.tidy(storage.join(output, _FILE))


def _ask_or_interrupt(output: str, log: Callable[[str], None]) -> None:
    try:
        ask_to_stop(output)
    except Exception:  # then no checkpoint could be written either
        signal.raise_signal(signal.SIGINT)
    else:
        log("stopping after this step, with a checkpoint; interrupt again to stop at once")
