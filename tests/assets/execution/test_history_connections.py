"""Dagster's events are stored at once although a run reuses its SQLite connections."""

import os
import signal
import sqlite3
import subprocess
import sys

import dagster as dg
import pytest
import sqlalchemy as sql
from tests.waiting import wait_until

from nextscale.assets.execution import history_connections
from nextscale.assets.execution.history_connections import reuse_history_connections


@pytest.fixture
def database(tmp_path, monkeypatch):
    monkeypatch.setattr(history_connections, "MAX_IDLE_SECONDS", 600)
    (tmp_path / "dagster.yaml").touch()
    return tmp_path / "runs.db"


def connect(file):
    """Write a row as Dagster does, and return the SQLite connection that wrote it."""
    with sql.create_engine(f"sqlite:///{file}", poolclass=sql.NullPool).begin() as connection:
        connection.exec_driver_sql("CREATE TABLE IF NOT EXISTS events (id)")
        connection.exec_driver_sql("INSERT INTO events VALUES (1)")
        return connection.connection.driver_connection


def list_side_files(database):
    return sorted(one.name for one in database.parent.glob("runs.db-*"))


def test_a_connection_is_reused_within_the_block_and_closed_after_it(database):
    with reuse_history_connections():
        first = connect(database)
        assert connect(database) is first
        assert list_side_files(database) == ["runs.db-shm", "runs.db-wal"]
    assert list_side_files(database) == []
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        first.execute("SELECT 1")
    assert connect(database) is not connect(database)


def test_an_interrupted_transaction_is_not_pooled(database):
    with reuse_history_connections():
        first = connect(database)
        with sql.create_engine(f"sqlite:///{database}", poolclass=sql.NullPool).connect() as connection:
            connection.exec_driver_sql("INSERT INTO events VALUES (2)")
            connection.invalidate()
        assert connect(database).execute("SELECT sum(id) FROM events").fetchone() == (2,)
        assert connect(database) is not first


def test_other_databases_are_left_alone(tmp_path):
    with reuse_history_connections():
        assert connect(tmp_path / "mine.db") is not connect(tmp_path / "mine.db")


def test_a_long_job_holds_no_connection(database, monkeypatch):
    monkeypatch.setattr(history_connections, "MAX_IDLE_SECONDS", 0.01)
    with reuse_history_connections():
        for _ in range(2):
            connect(database)
            wait_until(lambda: not list_side_files(database), "the unused connection to be closed")


KILLED_RUN = """
import os, signal, sys
import dagster as dg
from nextscale.assets.execution.history_connections import reuse_history_connections

@dg.asset
def first(): ...

@dg.asset(deps=[first])
def second():
    os.kill(os.getpid(), signal.SIGKILL)

with dg.DagsterInstance.from_config(sys.argv[1]) as instance, reuse_history_connections():
    dg.materialize([first, second], instance=instance)
"""


@pytest.mark.integration
def test_a_kill_loses_no_event(database):
    folder = os.fspath(database.parent)
    assert subprocess.run([sys.executable, "-c", KILLED_RUN, folder]).returncode == -signal.SIGKILL
    assert list(database.parent.rglob("index.db-wal")), "Dagster did not use the pool"
    with dg.DagsterInstance.from_config(folder) as instance:
        assert instance.get_latest_materialization_event(dg.AssetKey("first"))
        assert not instance.get_latest_materialization_event(dg.AssetKey("second"))
