"""Run several jobs in threads of one process, of which only one executes at a time.

A job spends most of its time waiting for Ray's workers. Its own code, and Dagster's, use libraries with
global state, such as matplotlib and torch. A thread therefore holds the *turn*, a lock, except inside
`waiting()`, where it may still report progress.

Outside a `TurnGroup`, the functions of this module do nothing.
"""

from __future__ import annotations

import contextvars
import queue
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Self

CANCEL_SECONDS = 30.0
"""The time for which a group waits for its canceled threads. A thread that takes longer ends by itself."""


class _ThreadState(threading.local):
    turn: threading.Lock | None = None
    has_turn = False
    canceled: threading.Event | None = None


_state = _ThreadState()


def raise_if_canceled() -> None:
    """Raise `KeyboardInterrupt` if this thread's group has ended. Only the main thread receives signals."""
    if _state.canceled and _state.canceled.is_set():
        raise KeyboardInterrupt


@contextmanager
def waiting() -> Iterator[None]:
    """Let the group's other threads run during a block, which must be thread-safe.

    A long block must call `raise_if_canceled` regularly.
    """
    raise_if_canceled()
    if not _state.has_turn:
        yield
        return
    _release_turn()
    try:
        yield
    finally:
        _take_turn()


def _take_turn() -> None:
    assert _state.turn is not None
    _state.has_turn = _state.turn.acquire()


def _release_turn() -> None:
    if _state.turn and _state.has_turn:
        _state.has_turn = False
        _state.turn.release()


class TurnGroup[Result]:
    """A group of threads that run while the group's creator is in `collect`. Its exit cancels them."""

    def __init__(self) -> None:
        self._turn, self._canceled = threading.Lock(), threading.Event()
        self._threads: set[threading.Thread] = set()
        self._ended = queue.SimpleQueue[tuple[threading.Thread, Result | BaseException]]()
        self._has_turn = self._turn.acquire()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._canceled.set()
        if self._has_turn:
            self._turn.release()
        deadline = time.monotonic() + CANCEL_SECONDS
        for thread in self._threads:
            thread.join(max(0.0, deadline - time.monotonic()))

    def __len__(self) -> int:
        """Return the number of calls whose results have not been collected."""
        return len(self._threads)

    def start(self, call: Callable[[], Result], name: str) -> None:
        """Call a function in a new thread, with the caller's context variables."""
        context = contextvars.copy_context()
        thread = threading.Thread(target=context.run, args=(self._run, call), name=name, daemon=True)
        thread.start()
        self._threads.add(thread)

    def collect(self) -> list[Result]:
        """Wait until a call has ended, and return the results of all ended calls, or raise their error."""
        self._has_turn = False
        self._turn.release()
        ended = [self._ended.get()]
        self._has_turn = self._turn.acquire()
        ended += [self._ended.get() for _ in range(self._ended.qsize())]
        results = []
        for thread, result in ended:
            self._threads.remove(thread)
            if isinstance(result, BaseException):
                raise result
            results.append(result)
        return results

    def _run(self, call: Callable[[], Result]) -> None:
        _state.turn, _state.canceled = self._turn, self._canceled
        _take_turn()
        try:
            raise_if_canceled()
            self._ended.put((threading.current_thread(), call()))
        except BaseException as error:
            self._ended.put((threading.current_thread(), error))
        finally:
            _release_turn()
