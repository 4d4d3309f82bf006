"""Read and write the entries of all caches, in a home or in the user's cache folder.

An entry is a file that starts with the hex SHA-256 of its content. A truncated or altered entry counts as
missing, so its result is computed again. For a file that other programs must read as it is, such as a video,
`checksums.py` keeps the checksum in an entry beside the file.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage

_CHECKSUM_BYTES = 64


def add_checksum(content: bytes) -> bytes:
    """Return the file of an entry with some content."""
    return hashlib.sha256(content).hexdigest().encode() + content


def remove_checksum(data: bytes) -> bytes | None:
    """Return the content of an entry's file, or None if the file is damaged."""
    content = data[_CHECKSUM_BYTES:]
    return content if hashlib.sha256(content).hexdigest().encode() == data[:_CHECKSUM_BYTES] else None


def write_entry(uri: str, content: bytes) -> None:
    """Write an entry atomically."""
    storage.publish_bytes(uri, add_checksum(content))


def read_entry(uri: str, or_plain_json: bool = False) -> bytes | None:
    """Return an entry's content, or None if the entry is missing or damaged.

    Args:
        or_plain_json: whether to return a JSON object without a checksum too, which the caller must validate.
            Homes have such entries for paid queries and for downloads, which must not be repeated.
    """
    data = storage.find_bytes(uri) or b""
    return data if or_plain_json and data.startswith(b"{") else remove_checksum(data)


def find_cache_folder() -> Path:
    """Return nextscale's folder in the user's cache, which may not exist yet."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "nextscale")


def read_cached(name: str) -> str | None:
    """Return the text at a relative path in the user's cache, or None if it is missing or damaged."""
    with suppress(OSError, UserError):
        if (content := read_entry(str(find_cache_folder() / name))) is not None:
            return content.decode()
    return None


def write_cached(name: str, text: str) -> None:
    """Cache a text at a relative path, unless the disk is full or read-only."""
    with suppress(OSError, UserError):
        write_entry(str(find_cache_folder() / name), text.encode())


def recall_text(name: str, compute: Callable[[], str]) -> str:
    """Return the cached text at a relative path, after computing and storing it if it is missing."""
    if not (text := read_cached(name)):
        write_cached(name, text := compute())
    return text
