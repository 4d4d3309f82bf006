"""Explain why this user cannot write a file, and which command would change that."""

from __future__ import annotations

import grp
import os
import pwd
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from nextscale.infra.errors import AccessDeniedError, UserError


def nearest_existing(path: Path) -> Path:
    """Return the path itself if it exists for this user, and otherwise its closest existing parent."""
    return next(one for one in (path, *path.absolute().parents) if os.path.exists(one))


def explain_unwritable(path: Path, scope: Path | None = None, problem: str = "access denied") -> UserError:
    """Return an error that names an unwritable file or folder, its owner, and the `chmod` that fixes it.

    Args:
        path: an existing file or folder.
        scope: an enclosing folder whose other files are probably affected too, such as the home. The
            suggested command then changes that whole folder.
        problem: the beginning of the message.
    """
    status, target = path.stat(), shlex.quote(str(scope or path))
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        return AccessDeniedError(
            f"{problem} (its disk is mounted read-only)", str(scope or path), "Choose another place"
        )
    owner, groups, option = _user_name(status.st_uid), {os.getegid(), *os.getgroups()}, " -R" if scope else ""
    what = f"{problem} (this {'folder' if path.is_dir() else 'file'} belongs to {owner})"
    if status.st_uid == os.geteuid():
        return AccessDeniedError(
            what, str(path), f"Choose another place, or run: chmod{option} u+rwX {target}"
        )
    command = f"chmod{option} g+rwX {target}"
    if status.st_gid not in groups:
        shared = (scope or path).stat().st_gid
        group = _group_name(shared) if shared in groups else "YOUR_GROUP"
        command = f"chgrp{option} {group} {target} && {command}"
    return AccessDeniedError(what, str(path), f"Choose another place, or ask {owner} to run: {command}")


@contextmanager
def explain_denied_writes(path: Path) -> Iterator[None]:
    """Convert a `PermissionError` in a block that writes or removes `path` into a helpful `UserError`.

    The new error names the unwritable file or folder, its owner, and the command that fixes it.
    """
    try:
        yield
    except PermissionError as error:
        # The original error names the entry to be created or removed, not the unwritable folder.
        folders = (Path(folder, name) for folder, names, _ in os.walk(path) for name in names)
        for candidates in ([nearest_existing(path.parent), nearest_existing(path)], folders):
            if found := next((one for one in candidates if not os.access(one, os.W_OK)), None):
                raise explain_unwritable(found) from error
        raise


def _user_name(number: int) -> str:
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return f"user {number}"


def _group_name(number: int) -> str:
    try:
        return grp.getgrgid(number).gr_name
    except KeyError:
        return str(number)
