"""Recognise the pointers that `git clone` leaves in place of large files if Git LFS is not installed."""

from __future__ import annotations

from collections.abc import Iterable

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo

POINTER = b"version https://git-lfs.github.com/spec/"
"""The bytes with which every Git LFS pointer file starts."""

_POINTER_BYTES = range(100, 200)


def pointer_error(uri: str) -> UserError:
    """Build the error that says that a file is only a Git LFS pointer, and how to download its content."""
    return UserError("only a Git LFS pointer, not the file itself", uri, "Download its content: git lfs pull")


def is_pointer(file: FileInfo) -> bool:
    """Return whether a file is a Git LFS pointer. The file is read only if it has the size of a pointer."""
    return file.bytes in _POINTER_BYTES and storage.read_range(file.uri, 0, len(POINTER)) == POINTER


def refuse_pointers(files: Iterable[FileInfo]) -> None:
    """Raise an error if any of the files is a Git LFS pointer instead of the real content.

    Raises:
        UserError: a file is a pointer. The message names the first such file.
    """
    if pointer := next(filter(is_pointer, files), None):
        raise pointer_error(pointer.uri)
