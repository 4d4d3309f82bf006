"""Check that a command can write its output before it starts the work, so that none is lost."""

from __future__ import annotations

import tempfile
from pathlib import Path

from nextscale.infra.errors import UserError

UNFINISHED = ".unfinished"
"""Folder for what a command still writes into a new one. If it is there, the command was interrupted."""

_FORMS = {".png": ("image", "PNG"), ".md": ("document", "Markdown")}


class NothingWritten(BaseException):
    """An interrupt that leaves nothing to continue from; the argument is advice to add to that message."""


def require_writable(out: Path, suffix: str | None = None, option: str = "--out") -> None:
    """Check that a file can be written there and, if a suffix is given (`.png` or `.md`), that it has it.

    Raises:
        UserError: it has another suffix, is a folder, or its folder does not exist or is not writable.
    """
    if suffix is not None and out.suffix.lower() != suffix:
        what, form = _FORMS[suffix]
        raise UserError(f"the {what} is written as {form}", str(out), f"Use a name that ends in {suffix}")
    if out.is_dir():
        raise UserError("is a folder", str(out), "Use the name of a file")
    if not out.absolute().parent.is_dir():
        raise UserError("no such folder", str(out.absolute().parent), f"Create it or choose another {option}")
    _try(out, option)


def require_new_folder(out: Path) -> None:
    """Check that a folder can be created there, with its parents, or that one was begun.

    Raises:
        UserError: it already exists, leads through a broken link, or its parent is not writable.
    """
    for path in (out, *out.parents):
        if path.is_symlink() and not path.exists():
            raise UserError("is a broken link", str(path), "Create its target, or choose another --out")
    if out.is_file() or (out.is_dir() and any(out.iterdir()) and not (out / UNFINISHED).is_dir()):
        raise UserError("already exists", str(out), "Choose another --out")
    beginning = next(path for path in out.absolute().parents if path.exists())
    _try(beginning / out.name, "--out")


def _try(out: Path, option: str) -> None:
    """Write and remove a temporary file next to the output, with a name at least as long."""
    try:
        with tempfile.NamedTemporaryFile(dir=out.absolute().parent, prefix=f".{out.name}."):
            pass
    except OSError as error:
        raise UserError(
            f"cannot be written ({error.strerror})", str(out), f"Choose another {option}"
        ) from error
