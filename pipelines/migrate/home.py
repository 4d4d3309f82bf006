"""Migrate a home to the current format, once."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

from nextscale.assets.home import home_file
from nextscale.assets.home.history.recipes import CURRENT
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import AccessDeniedError, UserError
from nextscale.infra.files import held_files, storage
from nextscale.infra.files.full_disk import explain_full_disk
from nextscale.infra.outputs.formats import NewerFormatError
from nextscale.infra.system.alive import in_turn
from nextscale.pipelines.migrate.commit import commit_files, move_staged_files

_LOG = logging.getLogger(__name__)

_MIGRATING = threading.RLock()
"""The lock that keeps this process's other threads from reading a migration that is still being planned."""

_IN_MEMORY: dict[str, list[object]] = {}
"""The result of `_read_state` for each read-only home when it was migrated in memory."""


def migrate_home(home: str) -> None:
    """Bring a home to the current format, unless it has that format or nothing was ever run in it.

    A read-only home is migrated in this process's memory.

    Args:
        home: an absolute path or `s3://bucket/prefix`.

    Raises:
        UserError: the home has a newer format, or cannot be migrated. It is then unchanged.
    """
    with _MIGRATING:
        if home in _IN_MEMORY and _IN_MEMORY[home] != _read_state(home):
            held_files.release(home)
            del _IN_MEMORY[home]
        if not _needs_migration(home):
            return
        is_read_only, lock = _is_read_only(home), _locate_lock(home)
        with _explain_failure(), explain_full_disk(lock), nullcontext() if is_read_only else in_turn(lock):
            if (found := home_file.find_home_file(home)) and found.pending:
                move_staged_files(home, found.pending)
            if _needs_migration(home):  # Another process may have held the lock.
                _migrate(home, is_read_only)


def _needs_migration(home: str) -> bool:
    if found := home_file.find_home_file(home):
        return found.format < home_file.FORMAT or bool(found.pending)
    return storage.exists(storage.join(home, CURRENT)) or storage.is_there(storage.join(home, "curated"))


def _migrate(home: str, is_read_only: bool) -> None:
    # The steps load the whole asset graph, which a current home may not need.
    from nextscale.pipelines.migrate.steps import run_steps

    with held_files.hold_writes(home):
        before, warnings = run_steps(home)
    files = held_files.release(home)
    try:
        if not is_read_only:
            commit_files(home, files)
    except AccessDeniedError:  # Only a write shows that a bucket is read-only.
        is_read_only = True
    if is_read_only:
        held_files.FILES.update(files)
        _IN_MEMORY[home] = _read_state(home)
    how = " in memory, because it is read-only" if is_read_only else ". Earlier releases can no longer use it"
    _LOG.warning("migrated the home %s from format %d to %d%s", home, before, home_file.FORMAT, how)
    for warning in warnings:
        _LOG.warning("%s", warning)


def _is_read_only(home: str) -> bool:
    return not (storage.is_remote(home) or os.access(home, os.W_OK))


def _read_state(home: str) -> list[object]:
    """Return a value that changes when a home is migrated, gets another recipe or becomes writable."""
    files = [storage.find_stored_bytes(storage.join(home, path)) for path in (home_file.FILE, CURRENT)]
    return [*files, _is_read_only(home)]


def _locate_lock(home: str) -> Path:
    return Path(
        dagster_home(home) if storage.is_remote(home) else home, f"{storage.TEMPORARY_PREFIX}migration"
    )


@contextmanager
def _explain_failure() -> Iterator[None]:
    try:
        yield
    except NewerFormatError:
        raise
    except UserError as error:
        what = f"{error.what}, so the home was not migrated, and still works with its own release"
        raise UserError(what, error.where, error.fix) from error
