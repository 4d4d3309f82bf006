"""The images behind `response_format: url`, in memory. Loads no torch."""

from __future__ import annotations

import secrets
import time
from typing import Protocol

ROUTE = "/images/files/"
"""Below /v1. A name cannot be guessed, so whoever knows one may fetch it."""

SECONDS = 3600
"""How long an image is kept, as at OpenAI."""

MAX_BYTES = 256_000_000
"""Of all images together; the oldest go first. The largest reply fits."""


class Store(Protocol):
    """Keeps files for a while."""

    async def put(self, data: bytes, suffix: str) -> str:
        """Keep a file; return its new name."""

    async def get(self, name: str) -> bytes | None:
        """A file, if it is still there."""


class MemoryStore:
    """A `Store` in this process."""

    def __init__(self) -> None:
        self._files: dict[str, tuple[float, bytes]] = {}
        self._bytes = 0

    async def put(self, data: bytes, suffix: str) -> str:
        """Keep a file; return its new name."""
        name = f"{secrets.token_urlsafe(24)}.{suffix}"
        self._files[name] = time.monotonic() + SECONDS, data
        self._bytes += len(data)
        self._evict()
        return name

    async def get(self, name: str) -> bytes | None:
        """A file, if it is still there."""
        self._evict()
        return self._files[name][1] if name in self._files else None

    def _evict(self) -> None:
        while self._files:
            oldest, (expiry, data) = next(iter(self._files.items()))
            if self._bytes <= MAX_BYTES and time.monotonic() < expiry:
                return
            del self._files[oldest]
            self._bytes -= len(data)
