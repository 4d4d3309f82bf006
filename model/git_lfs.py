"""Give a clear error if weights fail to load because their repository was cloned without Git LFS."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_POINTER = b"version https://git-lfs.github.com/spec/"


@contextmanager
def explain_lfs_pointers(place: str | Path) -> Iterator[None]:
    """Replace an error in the block with a clearer one if `place` is or contains a Git LFS pointer file.

    A pointer is no error unless loading fails, because people often download only one of the weight formats
    in a repository.

    Raises:
        ValueError: the block failed and there is a pointer. The message names the pointer.
    """
    try:
        yield
    except Exception as error:
        path = Path(place)
        files = sorted(path.iterdir(), key=_needed_first) if path.is_dir() else [path]
        if pointer := next(filter(_is_pointer, files), None):
            raise ValueError(f"only a Git LFS pointer, run git lfs pull: {pointer}") from error
        raise


def _needed_first(path: Path) -> tuple[bool, str]:
    return path.suffix != ".safetensors", path.name


def _is_pointer(path: Path) -> bool:
    try:
        return path.is_file() and path.stat().st_size < 1024 and path.read_bytes().startswith(_POINTER)
    except OSError:
        return False
