"""Make the SQLite files of Dagster's history usable by a team, and readable on a full or read-only disk."""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from typing import Any

import dagster as dg
import sqlalchemy as sql

from nextscale.infra.errors import UserError
from nextscale.infra.files.permissions import explain_unwritable
from nextscale.infra.files.sqlite_reading import SIDE_FILES, connect_for_reading


@cache
def share_history_files() -> None:
    """Make the databases that Dagster creates in this process follow the umask, and explain denied writes.

    SQLite creates a database with the mode 0644, so a umask of 002 would not let the group write it. Its side
    files get the mode of the database. Every process that can create a run must call this function, because
    each run has a database of its own.
    """
    sql.event.listen(sql.Engine, "do_connect", _create_database)
    sql.event.listen(sql.Engine, "handle_error", _explain_denied_write)


def _create_database(dialect: sql.Dialect, _record: Any, arguments: list[Any], _options: Any) -> None:
    if dialect.name == "sqlite" and find_dagster_folder(file := Path(arguments[0])):
        with suppress(OSError):  # Either the file exists, or SQLite is about to report the problem.
            file.touch(exist_ok=False)


def _explain_denied_write(context: sql.engine.ExceptionContext) -> None:
    # The mask removes the bits of SQLite's extended error code.
    code = getattr(context.original_exception, "sqlite_errorcode", 0) & 0xFF
    if code not in (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN) or context.engine is None:
        return
    file = Path(context.engine.url.database or "")
    if folder := find_dagster_folder(file):
        for path in (file, *(Path(f"{file}{suffix}") for suffix in SIDE_FILES), file.parent):
            if os.path.exists(path) and not os.access(path, os.W_OK):
                raise explain_unwritable(path, folder)


def find_dagster_folder(database: Path) -> Path | None:
    """Return the folder of the Dagster instance that a database belongs to, or None for other databases."""
    folders = database.parents[:3] if database.is_absolute() else ()
    return next((folder for folder in folders if os.path.exists(folder / "dagster.yaml")), None)


def load_history_into_memory(folder: Path) -> dg.DagsterInstance:
    """Return an in-memory Dagster instance with a copy of the runs and asset events in a Dagster folder.

    Nothing is written to disk, so this works on a full or read-only disk.

    Raises:
        UserError: a database cannot be read.
    """
    instance: Any = dg.DagsterInstance.ephemeral(str(folder))
    targets = {
        "history/runs.db": instance.run_storage.connect,
        "history/runs/index.db": instance.event_log_storage.index_connection,
    }
    for name, connect in targets.items():
        if not (file := folder / name).exists():
            continue
        try:
            with closing(connect_for_reading(file)) as source, connect() as target:
                source.backup(target.connection.driver_connection)
        except sqlite3.Error as error:
            fix = "Ask its owner for permission to read it"
            raise UserError(f"cannot be read ({error})", str(file), fix) from error
    copy: dg.DagsterInstance = instance
    return copy
