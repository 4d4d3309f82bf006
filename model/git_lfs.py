"""Say so if weights fail to load because they were cloned without Git LFS."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_POINTER = b"version https://git-lfs.github.com/spec/"


@contextmanager
def naming_pointers(place: str | Path) -> Iterator[None]:
    """Explain a failure to load a file, or a folder of files, if there is a pointer in place of one.

    Pointers alone are no error: people often download only one of the formats in a repository.

    Raises:
        ValueError: in place of the failure; names the pointer.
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
