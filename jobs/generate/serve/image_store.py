"""Keep generated images in memory, so that `response_format: url` can link to them. Does not import torch."""

from __future__ import annotations

import secrets
import time
from typing import Protocol

ROUTE = "/images/files/"
"""The route under /v1 that serves stored images. Names are unguessable, so fetching one needs no token."""

SECONDS = 3600
"""The time in seconds for which a stored image is kept, as in OpenAI's API."""

MAX_BYTES = 256_000_000
"""The maximum total size of the stored images, which is enough for the largest response.

The oldest images are evicted first.
"""


class Store(Protocol):
    """The interface of temporary storage for generated image files."""

    async def put(self, data: bytes, suffix: str) -> str:
        """Store a file, and return a new name for it that ends with `suffix`."""

    async def get(self, name: str) -> bytes | None:
        """Return the content of a stored file, or None if the name is unknown or the file has expired."""


class MemoryStore:
    """Temporary storage for generated image files, in the memory of this process."""

    def __init__(self) -> None:
        self._files: dict[str, tuple[float, bytes]] = {}
        self._bytes = 0

    async def put(self, data: bytes, suffix: str) -> str:
        """Store a file under a new random name that ends with `suffix`, and return that name."""
        name = f"{secrets.token_urlsafe(24)}.{suffix}"
        self._files[name] = time.monotonic() + SECONDS, data
        self._bytes += len(data)
        self._evict()
        return name

    async def get(self, name: str) -> bytes | None:
        """Return the content of a stored file, or None if the name is unknown or the file was evicted."""
        self._evict()
        return self._files[name][1] if name in self._files else None

    def _evict(self) -> None:
        while self._files:
            oldest, (expiry, data) = next(iter(self._files.items()))
            if self._bytes <= MAX_BYTES and time.monotonic() < expiry:
                return
            del self._files[oldest]
            self._bytes -= len(data)
