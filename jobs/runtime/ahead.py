"""Work done ahead of its consumer by a few threads, in order, limited in number and in bytes."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import TypeVar

T = TypeVar("T")
R = TypeVar("R")

THREADS = 4
MOST_BYTES = 256 << 20


@dataclass(frozen=True)
class Load:
    """How much memory an item takes from the start of its work until its result is consumed."""

    pictures: int
    bytes: int


def ahead(
    items: Iterable[T],
    work: Callable[[T], R],
    load: Callable[[T], Load],
    most_pictures: int,
    threads: int = THREADS,
) -> Iterator[R]:
    """Results of `work` in the order of `items`, however long each takes.

    Args:
        work: runs in the threads; an error is raised in place of its result.
        load: the size of an item; one that exceeds the limits on its own is processed alone.
        most_pictures: the limit in number; 0 processes each item only when it is requested.
    """
    if most_pictures == 0:
        yield from map(work, items)
        return
    waiting: deque[tuple[Future[R], Load]] = deque()
    with ThreadPoolExecutor(threads) as pool:
        for item in items:
            own = load(item)
            while waiting and (
                own.pictures + sum(other.pictures for _, other in waiting) > most_pictures
                or own.bytes + sum(other.bytes for _, other in waiting) > MOST_BYTES
            ):
                yield waiting.popleft()[0].result()
            waiting.append((pool.submit(work, item), own))
        while waiting:
            yield waiting.popleft()[0].result()
