"""Download many images concurrently and yield them in list order, with bounded memory and disk space."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from nextscale.jobs.ingest.fetch.client import Client
from nextscale.jobs.ingest.fetch.outcome import Outcome
from nextscale.jobs.ingest.sources.fetched import Link

HELD_BYTES = 2 << 30
"""The maximum number of downloaded bytes that may wait on disk for an earlier link to finish.

Above this limit, no new downloads start until the earlier link has finished.
"""

_AHEAD = 8
"""The number of links in progress per connection, so that a slow host does not keep other hosts waiting."""


@dataclass(frozen=True)
class Fetched:
    """A link with the outcome of its download.

    `known` is true if no request was needed. Otherwise, the downloaded file is at `path`.
    """

    link: Link
    outcome: Outcome
    known: bool
    path: Path


async def fetch_in_order(
    client: Client, links: Iterable[Link], known: Callable[[Link], Outcome | None], folder: Path
) -> AsyncIterator[Fetched]:
    """Download the links concurrently, and yield every link with its outcome in input order.

    Args:
        client: the client that makes the requests.
        links: the links to download.
        known: a function that returns the outcome of a link that needs no download, or else None.
        folder: the folder for the downloaded files. The caller must delete each file after using it.
    """
    slots = asyncio.Semaphore(client.limits.connections * _AHEAD)
    begun: deque[asyncio.Task[Fetched]] = deque()
    held = 0

    async def fetch(number: int, link: Link) -> Fetched:
        nonlocal held
        path = folder / str(number)
        try:
            before = known(link)
            outcome = before or await client.fetch(str(link.url), path)
        finally:
            slots.release()
        held += _size(path)
        return Fetched(link, outcome, before is not None, path)

    try:
        for number, link in enumerate(links):
            await slots.acquire()
            begun.append(asyncio.create_task(fetch(number, link)))
            while begun and (begun[0].done() or held > HELD_BYTES):
                done = await begun.popleft()
                held -= _size(done.path)
                yield done
        while begun:
            yield await begun.popleft()
    finally:
        for task in begun:
            task.cancel()


async def group_by_record(results: AsyncIterator[Fetched]) -> AsyncIterator[list[Fetched]]:
    """Group the results of adjacent links that have the same name, and so belong to one record."""
    own: list[Fetched] = []
    async for one in results:
        if own and own[0].link.source != one.link.source:
            yield own
            own = []
        own.append(one)
    if own:
        yield own


def _size(path: Path) -> int:
    return path.stat().st_size if path.exists() else 0
