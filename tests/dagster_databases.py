"""Let Dagster's SQLite storage reuse what it would set up again for every query. The files stay the same.

On its own, Dagster makes an engine for each query, for which SQLAlchemy compiles the statement anew, and a
connection, for which SQLite reads the schema anew. For each run, it reads all migrations and creates tables.
It also parses an event each time that it is read, and builds the schema of its settings for each instance.
"""

from __future__ import annotations

import atexit
import os
import sqlite3
from collections import defaultdict
from functools import cache, lru_cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import sqlalchemy
from alembic.script import ScriptDirectory
from dagster import DagsterInstance
from dagster._core.instance import config as instance_config
from dagster._core.storage.event_log import sql_event_log
from dagster._core.storage.event_log.sqlite import sqlite_event_log
from dagster._core.storage.runs.sqlite import sqlite_run_storage
from dagster._core.storage.schedules.sqlite import sqlite_schedule_storage
from dagster._daemon import controller

_idle: dict[str, list[_Connection]] = defaultdict(list)


class _Connection(sqlite3.Connection):
    """Waits for the next query instead of closing."""

    path: str
    inode: int

    def close(self) -> None:
        _idle[self.path].append(self)


class _Engine(sqlalchemy.Engine):
    def dispose(self, close: bool = True) -> None:
        """Keep the pool, which holds no connection. Dagster would replace it after every query."""


def close_connections() -> None:
    """Leave the databases as Dagster does after a query: without locks and write-ahead logs."""
    while _idle:
        for connection in _idle.popitem()[1]:
            sqlite3.Connection.close(connection)


def _connect(path: str) -> _Connection:
    try:
        connection = _idle[path].pop()
    except IndexError:
        connection = sqlite3.connect(path, timeout=30, check_same_thread=False, factory=_Connection)
        connection.path, connection.inode = path, os.stat(path).st_ino
    if os.path.exists(path) and os.stat(path).st_ino == connection.inode:
        return connection
    sqlite3.Connection.close(connection)  # a test has removed or replaced the file
    return _connect(path)


def _remember_presence(ask):
    """Wrap a method with which a storage asks, before most queries, whether a table or a column exists."""

    def ask_once(storage, name):
        present = vars(storage).setdefault("present_in_schema", set())
        if (ask, name) not in present and ask(storage, name):
            present.add((ask, name))
        return (ask, name) in present

    return ask_once


def reuse_databases(patch: pytest.MonkeyPatch) -> None:
    """Apply the shortcuts to this process."""
    first = sqlalchemy.create_engine("sqlite://")
    first.connect().close()
    compiled: dict[Any, Any] = {}

    @cache
    def engine(address: str) -> sqlalchemy.Engine:
        url = sqlalchemy.make_url(address)
        pool = sqlalchemy.NullPool(partial(_connect, url.database), dialect=first.dialect)
        # Compiled statements belong to a dialect, so all engines have the same one.
        return _Engine(pool, first.dialect, url, execution_options={"compiled_cache": compiled})

    for module in (sqlite_event_log, sqlite_run_storage, sqlite_schedule_storage):
        patch.setattr(module, "create_engine", lambda address, **_: engine(address))

    patch.setattr(sql_event_log, "deserialize_value", lru_cache(512)(sql_event_log.deserialize_value))
    schema = cache(instance_config.dagster_instance_config_schema)
    patch.setattr(instance_config, "dagster_instance_config_schema", lambda: dict(schema()))

    migrations: dict[str | None, ScriptDirectory] = {}
    read = ScriptDirectory.from_config

    def from_config(config: Any) -> ScriptDirectory:
        place = config.get_main_option("script_location")
        return migrations.get(place) or migrations.setdefault(place, read(config))

    patch.setattr(ScriptDirectory, "from_config", from_config)

    empty_log = b""
    create_tables = sqlite_event_log.SqliteEventLogStorage._initdb

    def copy_tables(storage: Any, engine: sqlalchemy.Engine, for_index_shard: bool = False) -> None:
        nonlocal empty_log
        file = Path(str(engine.url.database))
        if file.exists():
            create_tables(storage, engine, for_index_shard)
        elif empty_log:
            file.write_bytes(empty_log)
        else:
            create_tables(storage, engine, for_index_shard)
            close_connections()
            empty_log = file.read_bytes()

    patch.setattr(sqlite_event_log.SqliteEventLogStorage, "_initdb", copy_tables)

    for name in ("has_table", "has_asset_key_col"):
        ask = getattr(sqlite_event_log.SqliteEventLogStorage, name)
        patch.setattr(sqlite_event_log.SqliteEventLogStorage, name, _remember_presence(ask))

    dispose = DagsterInstance.dispose

    def dispose_and_close(instance: DagsterInstance) -> None:
        dispose(instance)
        close_connections()

    patch.setattr(DagsterInstance, "dispose", dispose_and_close)


def prepare_for_forks() -> None:
    """Apply the shortcuts for good, and load now what a fork would for its first instance."""
    reuse_databases(pytest.MonkeyPatch())
    atexit.register(close_connections)
    controller.DEFAULT_DAEMON_INTERVAL_SECONDS = 5  # a backfill would wait 30 s between its steps
    with TemporaryDirectory() as folder, DagsterInstance.local_temp(folder) as instance:
        instance.get_runs()
