"""Cache the checksums of local files that are hashed repeatedly, such as weights of many gigabytes."""

from __future__ import annotations

from functools import lru_cache, partial
from pathlib import Path

from nextscale.infra.digests import digest
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, recall_text, write_entry

LARGE = 16 << 20
"""The minimum size in bytes of a file whose checksum is cached on disk for later processes."""


def checksum(file: Path) -> str:
    """Return the hex SHA-256 of a local file, from a cache if its size and timestamps are unchanged."""
    stat = file.stat()
    return _cached_checksum(str(file.absolute()), stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns)


def record_checksum(file: Path) -> None:
    """Store the checksum of a cached file in an entry beside it, for `is_intact`."""
    write_entry(f"{file}.sha256", checksum(file).encode())


def is_intact(file: Path) -> bool:
    """Return whether a cached file exists and is as `record_checksum` saw it.

    A file without a readable record is trusted, because its source may be gone.
    """
    if not file.exists():
        return False
    recorded = read_entry(f"{file}.sha256")
    return recorded is None or recorded.decode() == checksum(file)


@lru_cache(maxsize=1 << 12)
def _cached_checksum(path: str, size: int, *times: int) -> str:
    """Return a file's SHA-256. For a large file, read it from or write it to the user's cache folder.

    `size` and `times` are part of the cache key.
    """
    if size < LARGE:
        return storage.sha256(path)
    return recall_text(f"checksums/{digest([path, size, *times])}", partial(storage.sha256, path))
