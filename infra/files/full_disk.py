"""Recognise that a write failed for lack of room, whichever library wrote, and report that in one line.

A disk counts as full in three cases: it has no free block (ENOSPC), the user's quota is used up (EDQUOT), or
a file has reached the largest size allowed (EFBIG), which `ulimit -f` and FAT32 restrict.

Code that writes with a library wraps the call in `explain_full_disk`, so that the error names the place. Code
that catches errors broadly calls `raise_if_disk_full` first, so that it neither retries nor blames its input.
"""

from __future__ import annotations

import errno
import os
import re
import resource
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

from nextscale.infra.errors import UserError

_AGAIN = "then run the same command again"
_FULL, _FAILING = "the disk is full", "the disk is full or failing"
_TOO_LARGE = "a file is too large for this disk or for `ulimit -f`"
_PROBLEMS = {errno.ENOSPC: _FULL, errno.EDQUOT: _FULL, errno.EFBIG: _TOO_LARGE}

_NUMBER_IN_TEXT = re.compile(
    r"\[Errno (\d+)\]"  # Python, quoted by `shutil.copytree` or in the traceback of another process
    r"|\(os error (\d+)\)"  # Rust: safetensors, tokenizers and Hugging Face's downloader
)
_REASON_AFTER_PATH = re.compile(r'": (\w[\w ]+)')
"""DuckDB's form, in which the system's message follows the quoted name of the file."""
_SHORT_WRITE = re.compile(r"\d+ requested and \d+ written")
"""The message of NumPy, which drops the error number."""


class DiskFullError(UserError):
    """A write failed for lack of room. This error is never retried, and never blamed on a record."""


def is_disk_full(error: BaseException) -> bool:
    """Return whether an error or one of its causes reports a full disk, a full quota or too large a file."""
    return find_full_disk(error) is not None


def find_full_disk(error: BaseException, where: str = "", variable: str = "") -> DiskFullError | None:
    """Return a one-line error for the full disk that caused `error`, or None if it has another cause.

    Args:
        error: any error. If a `UserError` in its chain already describes the full disk, that message is kept.
        where: the file or folder that was being written. It is named unless the error names a file itself.
        variable: the environment variable that moves `where` to another disk, such as TMPDIR.
    """
    causes = list(_walk_causes(error))
    # Ray's wrapper inherits from the class of a task's error, but its message is a traceback.
    explained = [one for one in causes if isinstance(one, UserError) and _find_library(one) != "ray"]
    for one in explained:
        if isinstance(one, DiskFullError):
            return one
    for cause in causes:
        if what := _describe_problem(cause):
            quoting = (one for one in explained if any(os.strerror(n) in one.what for n in _PROBLEMS))
            if own := next(quoting, None):
                return DiskFullError(*own.args)
            return _build_error(what, _find_place(cause, where), variable)
    return None


def raise_if_disk_full(error: BaseException, where: str = "", variable: str = "") -> None:
    """Raise a `DiskFullError` if a full disk caused `error`. `find_full_disk` describes the arguments."""
    if (full := find_full_disk(error, where, variable)) is error:
        raise error
    if full:
        # A copy is raised, because `full` may itself be a cause of `error`.
        raise DiskFullError(*full.args) from error


@contextmanager
def explain_full_disk(where: str | os.PathLike[str], variable: str = "") -> Iterator[None]:
    """Convert any error that a full disk causes in the block, which writes to `where`, to `DiskFullError`."""
    try:
        yield
    except Exception as error:
        raise_if_disk_full(error, os.fspath(where), variable)
        raise


@contextmanager
def scratch_folder(prefix: str | None = None) -> Iterator[str]:
    """Yield a temporary folder in TMPDIR. If a disk fills up during the block, the error names TMPDIR."""
    with (
        explain_full_disk(tempfile.gettempdir(), "TMPDIR"),
        tempfile.TemporaryDirectory(prefix=prefix) as folder,
    ):
        yield folder


@contextmanager
def scratch_file() -> Iterator[IO[bytes]]:
    """Yield a temporary file in TMPDIR. If a disk fills up during the block, the error names TMPDIR."""
    with explain_full_disk(tempfile.gettempdir(), "TMPDIR"), tempfile.TemporaryFile() as file:
        yield file


def find_file_size_limit() -> int | None:
    """Return the bytes to which `ulimit -f` limits this process's files, or None if there is no limit."""
    limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    return None if limit == resource.RLIM_INFINITY else limit


def _walk_causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an error and all errors behind it, including the errors of Ray's workers and of groups."""
    seen: set[int] = set()  # The causes can form a cycle.
    pending: list[object] = [error]
    while pending:
        if not isinstance(one := pending.pop(), BaseException) or id(one) in seen:
            continue
        seen.add(id(one))
        yield one
        # A `UserError` that was merely raised while another error was being handled has its own reason.
        pending += [None if isinstance(one, UserError) else one.__context__, one.__cause__]
        attributes = vars(one)  # Ray and yt-dlp keep an error's causes in attributes of their own.
        pending += info if isinstance(info := attributes.get("exc_info"), tuple) else ()
        pending += map(attributes.get, ("cause", "controller_failure"))
        pending.append(getattr(one, "_base_exc", None))
        pending += attributes.get("worker_failures", {}).values()
        if isinstance(one, BaseExceptionGroup):
            pending += one.exceptions


def _describe_problem(error: BaseException) -> str | None:
    """Return the kind of full disk that a single error reports, or None. Its causes are ignored."""
    library = _find_library(error)
    if isinstance(error, OSError) and error.errno:
        # FFmpeg's codecs also use these numbers for their buffers, and then name a function, not a file.
        is_of_codec = library == "av" and not os.path.dirname(error.filename or "")
        return None if is_of_codec else _PROBLEMS.get(error.errno)
    if isinstance(error, sqlite3.Error):
        # SQLite reports the same I/O error for a full disk and a broken one when it writes its log.
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF  # The higher bits only distinguish variants.
        unknown = _TOO_LARGE if find_file_size_limit() else _FAILING
        return {sqlite3.SQLITE_FULL: _FULL, sqlite3.SQLITE_IOERR: unknown}.get(code)
    if library == "duckdb":
        reasons = _REASON_AFTER_PATH.findall(str(error))
        return next((what for number, what in _PROBLEMS.items() if os.strerror(number) in reasons), None)
    if library == "ray" and type(error).__name__ == "OutOfDiskError":  # Importing Ray would be slow.
        return _FULL
    # Other errors, such as a `UserError` or an HTTP error, may quote a record or another machine's reply.
    is_generic = type(error) in (Exception, RuntimeError, OSError)
    if not (is_generic or library in ("safetensors", "shutil", "ray")):
        return None
    if isinstance(error, OSError) and _SHORT_WRITE.fullmatch(str(error)):
        return _TOO_LARGE if find_file_size_limit() else _FULL
    numbers = (int(python or rust) for python, rust in _NUMBER_IN_TEXT.findall(str(error)))
    return next((_PROBLEMS[number] for number in numbers if number in _PROBLEMS), None)


def _find_library(error: BaseException) -> str:
    """Return the name of the top-level package that defines an error's class."""
    return type(error).__module__.lstrip("_").partition(".")[0]


def _find_place(error: BaseException, where: str) -> str:
    """Return the place to name: the file in the error, unless that is inside `where` and may be temporary."""
    # For a copy or a rename, the second name is the target.
    file = getattr(error, "filename2", None) or getattr(error, "filename", None)
    if isinstance(file, str | os.PathLike) and not (where and str(file).startswith(where)):
        return str(file)
    # SQLite's errors name no file. Only Dagster uses SQLite without saying where.
    return where or ("the home's run history" if isinstance(error, sqlite3.Error) else "disk")


def _build_error(what: str, where: str, variable: str) -> DiskFullError:
    if what == _TOO_LARGE:
        other_disk = f"set {variable} to a disk" if variable else "use a disk"
        return DiskFullError(what, where, f"Raise the limit, or {other_disk} that is not FAT32, {_AGAIN}")
    other_disk = f" or set {variable} to another disk" if variable else ""
    return DiskFullError(what, where, f"Free space{other_disk}, {_AGAIN}")
