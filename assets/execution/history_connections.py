"""Reuse the SQLite connections of Dagster's history while a run writes its events.

Dagster opens a connection for every query. When the last connection to a database closes, SQLite copies the
write-ahead log into the database, waits for the disk twice and deletes the log. A step writes dozens of
events, so this would take longer than most small stages do.
"""

from __future__ import annotations

import sqlite3
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

import sqlalchemy as sql

from nextscale.assets.execution.history_files import find_dagster_folder

MAX_IDLE_SECONDS = 2.0
"""The longest time for which an unused connection stays open.

Processes on other machines cannot share a write-ahead log, so a training must not hold one for days.
"""


class _Connection(sqlite3.Connection):
    """A connection that returns to the pool when SQLAlchemy closes it."""

    file: str

    def close(self) -> None:
        _POOL.put_back(self)


class _Pool:
    """The unused connections of this process, by database file. It keeps none while it has no user."""

    def __init__(self) -> None:
        self.users = 0
        self.lock = threading.RLock()
        self._idle: dict[str, list[_Connection]] = defaultdict(list)

    def take(self, file: str) -> _Connection | None:
        """Remove an unused connection to a database from the pool and return it, if there is one."""
        with self.lock:
            return self._idle[file].pop() if self._idle.get(file) else None

    def put_back(self, connection: _Connection) -> None:
        """Keep a connection for the next query, or close it if the pool has no user."""
        with self.lock:
            # After Ctrl-C, SQLAlchemy closes a connection without ending its transaction.
            if not self.users or connection.in_transaction:
                sqlite3.Connection.close(connection)
                return
            if not self._idle:
                timer = threading.Timer(MAX_IDLE_SECONDS, self.close_idle)
                timer.daemon = True
                timer.start()
            self._idle[connection.file].append(connection)

    def close_idle(self) -> None:
        """Close all unused connections."""
        with self.lock:
            while self._idle:
                for connection in self._idle.popitem()[1]:
                    sqlite3.Connection.close(connection)


_POOL = _Pool()


@contextmanager
def reuse_history_connections() -> Iterator[None]:
    """Pool this process's connections to Dagster's SQLite files within the block, and close them after it.

    Each event is still committed at once, so other processes see it and a kill loses nothing. A power failure
    can lose the events of the last seconds. The next run then reports the finished outputs again.
    """
    _listen_for_connections()
    with _POOL.lock:
        _POOL.users += 1
    try:
        yield
    finally:
        with _POOL.lock:
            _POOL.users -= 1
            _POOL.close_idle()


@cache
def _listen_for_connections() -> None:
    sql.event.listen(sql.Engine, "do_connect", _connect)


def _connect(
    dialect: sql.Dialect, _record: Any, arguments: list[Any], options: dict[str, Any]
) -> _Connection | None:
    """Return a pooled connection to a database of Dagster, or None to let SQLAlchemy connect as usual."""
    if not _POOL.users or dialect.name != "sqlite":
        return None
    if connection := _POOL.take(file := arguments[0]):
        return connection
    if not find_dagster_folder(Path(file)):
        return None
    connection = _Connection(file, **{**options, "check_same_thread": False})
    connection.file = file
    # Dagster turns the log on only after it has created a run's tables, and waits for the disk after each.
    if not Path(file).stat().st_size:
        connection.execute("PRAGMA journal_mode = WAL")
    # Without the log, a power failure could damage the database unless every commit waits for the disk.
    if connection.execute("PRAGMA journal_mode").fetchone()[0] == "wal":
        connection.execute("PRAGMA synchronous = NORMAL")
    return connection
