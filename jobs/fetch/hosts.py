"""Limits per host: few connections, none while it asks for a pause, and no more after too many failures."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from nextscale.jobs.fetch.outcome import TroubleError

MAX_WAIT = 120.0
"""If a host asks for a longer pause, in seconds, all of its URLs are left to a later round."""

MAX_FAILURES = 100
"""Failures in a row, without any answer in between, after which a host is also left to a later round."""


class Hosts:
    """Schedule requests to hosts, in one event loop."""

    def __init__(self, connections: int, per_host: int) -> None:
        self._connections = asyncio.Semaphore(connections)
        self._per_host = per_host
        self._hosts: dict[str, asyncio.Semaphore] = {}
        self._ready_at: dict[str, float] = {}
        self._failures: Counter[str] = Counter()

    @asynccontextmanager
    async def turn(self, host: str) -> AsyncIterator[None]:
        """Wait for one of the host's connections, and hold it.

        Raises:
            TroubleError: the host is left to a later round.
        """
        slots = self._hosts.setdefault(host, asyncio.Semaphore(self._per_host))
        # The host's slot first: waiting for a slow host must not occupy a connection that others could use.
        async with slots:
            while (wait := self._wait(host)) > 0:
                await asyncio.sleep(wait)
            async with self._connections:
                yield

    def answered(self, host: str, asks_for: float = 0.0) -> None:
        """Note that the host answered, and asks for `asks_for` seconds without a request."""
        self._failures[host] = 0
        ready_at = asyncio.get_running_loop().time() + asks_for
        self._ready_at[host] = max(
            math.inf if asks_for > MAX_WAIT else ready_at, self._ready_at.get(host, 0.0)
        )

    def failed(self, host: str) -> None:
        """Note that the host did not answer."""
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
