"""Locate the user's cache folder, and keep small results there that are costly to compute again."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage


def find_cache_folder() -> Path:
    """Return nextscale's folder in the user's cache, which may not exist yet."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "nextscale")


def read_cached(name: str) -> str | None:
    """Return the cached text at a relative path, or None if there is none."""
    with suppress(OSError, ValueError):
        return (find_cache_folder() / name).read_text()
    return None


def write_cached(name: str, text: str) -> None:
    """Cache a text at a relative path, unless the disk is full or read-only."""
    with suppress(OSError, UserError):
        storage.publish_bytes(str((find_cache_folder() / name).absolute()), text.encode())


def recall_text(name: str, compute: Callable[[], str]) -> str:
    """Return the cached text at a relative path, after computing and storing it if it is missing."""
    if not (text := read_cached(name)):
        write_cached(name, text := compute())
    return text
