"""Check that a command can write its output before it starts, and write files without replacing any."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator, Mapping
from itertools import count
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage

UNFINISHED = ".unfinished"
"""The name of the staging folder inside a new output folder. It remains only after an interruption."""

DEFAULT_STEM = "out"
"""The name of the file that `generate` writes without `-o`, before its number and its extension."""

_FORMS = {".png": ("image", "PNG"), ".md": ("document", "Markdown")}


class NothingWritten(BaseException):
    """An interrupt that leaves a command no output to resume from. Its argument is advice for the user."""


def require_writable(out: Path, suffix: str | None = None, option: str = "--out") -> None:
    """Check that a file can be written at `out`, and that it has the given suffix (`.png` or `.md`), if any.

    Raises:
        UserError: the path has another suffix or is a folder, or its parent is missing or not writable.
    """
    if suffix is not None and out.suffix.lower() != suffix:
        what, form = _FORMS[suffix]
        raise UserError(f"the {what} is written as {form}", str(out), f"Use a name that ends in {suffix}")
    if out.is_dir():
        raise UserError("is a folder", str(out), "Use the name of a file")
    if not out.absolute().parent.is_dir():
        raise UserError("no such folder", str(out.absolute().parent), f"Create it or choose another {option}")
    _probe_write_access(out, option)


def require_new_folder(out: Path) -> None:
    """Check that `out` can be a new output folder: it is missing, empty, or left by an interrupted command.

    Raises:
        UserError: the path already has content or leads through a broken link, or its parent is not writable.
    """
    for path in (out, *out.parents):
        if path.is_symlink() and not path.exists():
            raise UserError("is a broken link", str(path), "Create its target, or choose another --out")
    if out.is_file() or (out.is_dir() and any(out.iterdir()) and not (out / UNFINISHED).is_dir()):
        raise UserError("already exists", str(out), "Choose another --out")
    beginning = next(path for path in out.absolute().parents if path.exists())
    _probe_write_access(beginning / out.name, "--out")


def iter_numbered(path: Path) -> Iterator[Path]:
    """Yield a path and then its numbered forms without end: `out.png`, `out-2.png`, `out-3.png` and so on."""
    yield path
    yield from (path.with_stem(f"{path.stem}-{number}") for number in count(2))


def find_default_output(suffix: str) -> Path:
    """Return the file that `generate` writes without `-o`: the first free one of `out`, `out-2` and so on."""
    return next(path for path in iter_numbered(Path(f"{DEFAULT_STEM}{suffix}")) if not os.path.lexists(path))


def write_new_files(wanted: Path, render: Callable[[Path], Mapping[str, bytes]]) -> Path:
    """Write a file and its companions without replacing any file, and return the main file's path.

    Args:
        wanted: the main file's path. It gets a number if its name or a companion's name is taken.
        render: a function that takes the main file's path, and returns the content of each file by name.

    Raises:
        UserError: a file cannot be written.
    """
    free = (path for path in iter_numbered(wanted) if not os.path.lexists(path))
    while True:
        path = next(free)
        if _create_all({path.with_name(name): content for name, content in render(path).items()}):
            return path


def _create_all(files: Mapping[Path, bytes]) -> bool:
    """Write all files or none of them, and return False if any of them exists already."""
    created: list[Path] = []
    try:
        for path in files:
            path.touch(exist_ok=False)  # This reserves the name against a command that runs at the same time.
            created.append(path)
        for path, content in files.items():
            storage.publish_bytes(str(path), content)
        created.clear()
    except FileExistsError:
        return False
    except OSError as error:
        raise UserError(f"cannot be written ({error.strerror})", str(path), "Choose another --out") from error
    finally:
        for path in created:
            path.unlink(missing_ok=True)
    return True


def _probe_write_access(out: Path, option: str) -> None:
    """Test write access by creating a temporary file next to `out`, with a name at least as long."""
    try:
        with tempfile.NamedTemporaryFile(dir=out.absolute().parent, prefix=f".{out.name}."):
            pass
    except OSError as error:
        raise UserError(
            f"cannot be written ({error.strerror})", str(out), f"Choose another {option}"
        ) from error
