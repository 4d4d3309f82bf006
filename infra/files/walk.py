"""List the files below a local folder recursively, following symbolic links."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Iterator, Sequence

BROKEN_LINK = "a broken link"


def walk(
    root: str, is_skipped: Callable[[str], bool], left_out: dict[str, str], *, with_folders: bool = False
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the path and the result of `os.stat` of every file below a local folder.

    Symbolic links are followed. Each folder is visited once, and real folders are visited before links.

    Args:
        root: the folder to list.
        is_skipped: says, given a folder's name, whether to yield the folder itself instead of its files. Many
            system folders are readable only by root, and a snapshot folder repeats all files.
        left_out: a dictionary that receives the path of every entry that is not yielded, with the reason.
        with_folders: whether to yield each visited folder too, with a slash at the end of its path.

    Raises:
        OSError: a folder cannot be read.
    """
    seen: set[tuple[int, int]] = set()
    tops = [root]
    while tops:
        links: list[str] = []
        for top in tops:
            for folder, folders, names in os.walk(top, onerror=_raise_unless_missing):
                status = _status(folder)
                if status is None or (status.st_dev, status.st_ino) in seen:
                    left_out |= {folder: "a link to a folder that is listed already"} if status else {}
                    folders.clear()
                    continue
                seen.add((status.st_dev, status.st_ino))
                if with_folders:
                    yield os.path.join(folder, ""), status
                skipped = [name for name in folders if is_skipped(name)]
                folders[:] = (name for name in folders if not is_skipped(name))
                paths = (os.path.join(folder, name) for name in folders)
                links += [path for path in paths if os.path.islink(path)]
                yield from _files(folder, names + skipped, left_out)
        tops = sorted(links)


def _files(
    folder: str, names: Sequence[str], left_out: dict[str, str]
) -> Iterator[tuple[str, os.stat_result]]:
    prefix = os.path.join(folder, "")
    for name in names:
        path = prefix + name
        status = _status(path)
        if status is None:
            left_out |= {path: BROKEN_LINK} if os.path.islink(path) else {}
        elif stat.S_ISFIFO(status.st_mode):  # Opening a named pipe would block forever.
            left_out[path] = "a pipe"
        else:
            yield path, status


def _status(path: str) -> os.stat_result | None:
    """Return `os.stat` of a path, or None for a broken link or a path that no longer exists."""
    try:
        return os.stat(path)
    except OSError as error:
        _raise_unless_missing(error)
        return None


def _raise_unless_missing(error: OSError) -> None:
    if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
        raise error
