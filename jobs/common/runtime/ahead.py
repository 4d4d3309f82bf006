"""Map a function over items in a few threads, ahead of the consumer and with bounded memory."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

THREADS = 4
MOST_BYTES = 256 << 20


@dataclass(frozen=True)
class Load:
    """The size of a prefetched item, as the number of images and of bytes that it holds in memory.

    The item counts against the prefetching limits from its submission until its result is consumed.
    """

    pictures: int
    bytes: int


def ahead[T, R](
    items: Iterable[T],
    work: Callable[[T], R],
    load: Callable[[T], Load],
    most_pictures: int,
    threads: int = THREADS,
) -> Iterator[R]:
    """Yield `work(item)` for each item in input order, computing the results ahead in threads.

    Args:
        work: the function to run in the threads. If it fails, the error is raised when its result is due.
        load: a function that returns an item's size. An item that alone exceeds the limits is processed on
            its own.
        most_pictures: the maximum number of images in flight. With 0, each item is processed only when its
            result is requested.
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
