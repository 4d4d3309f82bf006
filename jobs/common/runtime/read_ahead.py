"""Advance an iterator in a thread, so that a store's latency passes while a network works."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable

MAX_BYTES = 64 << 20
"""The size of the waiting items at which reading pauses."""

_MIN_ITEM_BYTES = 16 << 10
"""The size that even an empty item counts for, which bounds the number of waiting items."""


def read_ahead[T](items: Iterable[T], size_of: Callable[[T], int]) -> Generator[T]:
    """Yield the items in order, while a thread reads the next ones. `size_of` gives an item's bytes.

    An error is raised after the items that precede it. Closing the generator ends the thread.
    """
    waiting: deque[tuple[T, int]] = deque()
    changed = threading.Condition()
    held, has_ended, errors = 0, False, list[BaseException]()

    def end() -> None:
        nonlocal has_ended
        with changed:
            has_ended = True
            changed.notify()

    def has_room() -> bool:
        return held < MAX_BYTES or has_ended

    def read() -> None:
        nonlocal held
        try:
            for item in items:
                with changed:
                    waiting.append((item, max(size_of(item), _MIN_ITEM_BYTES)))
                    held += waiting[-1][1]
                    changed.notify()
                    changed.wait_for(has_room)
                    if has_ended:
                        return
        except BaseException as error:
            errors.append(error)
        finally:
            end()

    threading.Thread(target=read, name="read-ahead", daemon=True).start()
    try:
        while True:
            with changed:
                changed.wait_for(lambda: waiting or has_ended)
                if not waiting:
                    break
                item, size = waiting.popleft()
                held -= size
                changed.notify()
            yield item
    finally:
        end()
    if errors:
        raise errors.pop()
