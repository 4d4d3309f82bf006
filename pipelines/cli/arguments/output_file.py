"""Check that a command can write its output before it starts, so that no work is lost at the end."""

from __future__ import annotations

import tempfile
from pathlib import Path

from nextscale.infra.errors import UserError

UNFINISHED = ".unfinished"
"""The name of the staging folder inside a new output folder. It remains only after an interruption."""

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


def _probe_write_access(out: Path, option: str) -> None:
    """Test write access by creating a temporary file next to `out`, with a name at least as long."""
    try:
        with tempfile.NamedTemporaryFile(dir=out.absolute().parent, prefix=f".{out.name}."):
            pass
    except OSError as error:
        raise UserError(
            f"cannot be written ({error.strerror})", str(out), f"Choose another {option}"
        ) from error
