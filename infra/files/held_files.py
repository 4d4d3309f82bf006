"""Hold small files in memory in place of the stored ones.

A migration writes into memory first, so that it changes nothing unless all of it succeeds. The files of a
read-only home then stay in memory. `storage` reads a held file by its URI, but does not list it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

FILES: dict[str, bytes] = {}
"""The content of each held file by its URI."""

_FOLDER: ContextVar[str | None] = ContextVar("held_folder", default=None)


@contextmanager
def hold_writes(folder: str) -> Iterator[None]:
    """Hold the files that a block publishes below a folder. They are dropped if the block raises."""
    token = _FOLDER.set(folder)
    try:
        yield
    except BaseException:
        release(folder)
        raise
    finally:
        _FOLDER.reset(token)


def is_holding(uri: str) -> bool:
    """Return whether a file that is published now must be held instead of stored."""
    return (folder := _FOLDER.get()) is not None and uri.startswith(f"{folder}/")


def release(folder: str) -> dict[str, bytes]:
    """Stop holding the files below a folder, and return their contents by URI."""
    return {uri: FILES.pop(uri) for uri in list(FILES) if uri.startswith(f"{folder}/")}
