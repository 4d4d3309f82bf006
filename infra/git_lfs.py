"""Recognise the pointers that `git clone` leaves in place of large files if Git LFS is not installed."""

from __future__ import annotations

from collections.abc import Iterable

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.storage import FileInfo

POINTER = b"version https://git-lfs.github.com/spec/"
"""How a pointer starts."""

_POINTER_BYTES = range(100, 200)


def pointer_error(uri: str) -> UserError:
    """The error for a file that is only a pointer."""
    return UserError("only a Git LFS pointer, not the file itself", uri, "Download its content: git lfs pull")


def is_pointer(file: FileInfo) -> bool:
    """Whether a file is a pointer; it is only read if it has the size of one."""
    return file.bytes in _POINTER_BYTES and storage.read_range(file.uri, 0, len(POINTER)) == POINTER


def refuse_pointers(files: Iterable[FileInfo]) -> None:
    """Refuse pointers among files that are about to be used.

    Raises:
        UserError: names the first.
    """
    if pointer := next(filter(is_pointer, files), None):
        raise pointer_error(pointer.uri)
