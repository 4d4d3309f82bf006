"""Limit the requests to each host: cap its connections, honour its pauses, and stop after many failures."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from nextscale.jobs.ingest.fetch.outcome import TroubleError

MAX_WAIT = 120.0
"""The longest pause requested by a host (`Retry-After`) that the downloader waits for, in seconds.

If a host requests a longer pause, all of its URLs count as errored, and are retried in a later download
round.
"""

MAX_FAILURES = 100
"""The number of consecutive unanswered requests after which a host's URLs are left to a later round."""


class Hosts:
    """A scheduler that limits concurrent requests overall and per host, within one event loop."""

    def __init__(self, connections: int, per_host: int) -> None:
        self._connections = asyncio.Semaphore(connections)
        self._per_host = per_host
        self._hosts: dict[str, asyncio.Semaphore] = {}
        self._ready_at: dict[str, float] = {}
        self._failures: Counter[str] = Counter()

    @asynccontextmanager
    async def turn(self, host: str) -> AsyncIterator[None]:
        """Wait until a request to the host is allowed, and hold a connection slot inside the `with` block.

        Raises:
            TroubleError: the host is down or requested a long pause, so it is left to a later round.
        """
        slots = self._hosts.setdefault(host, asyncio.Semaphore(self._per_host))
        # The host's slot is taken first, so that waiting for a slow host does not occupy a connection that
        # other hosts could use.
        async with slots:
            while (wait := self._wait(host)) > 0:
                await asyncio.sleep(wait)
            async with self._connections:
                yield

    def answered(self, host: str, asks_for: float = 0.0) -> None:
        """Record that the host answered, and pause requests to it for `asks_for` seconds."""
        self._failures[host] = 0
        ready_at = asyncio.get_running_loop().time() + asks_for
        self._ready_at[host] = max(
            math.inf if asks_for > MAX_WAIT else ready_at, self._ready_at.get(host, 0.0)
        )

    def failed(self, host: str) -> None:
        """Record that a request to the host got no answer."""
        self._failures[host] += 1

    def _wait(self, host: str) -> float:
        if self._failures[host] >= MAX_FAILURES:
            raise TroubleError("host_down", f"{MAX_FAILURES} failures in a row", wait=math.inf, asked=False)
        wait = self._ready_at.get(host, 0.0) - asyncio.get_running_loop().time()
        if math.isinf(wait):
            raise TroubleError(
                "busy", "the host's Retry-After is too long to wait for", wait=math.inf, asked=False
            )
        return wait
