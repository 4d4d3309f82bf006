"""Open a SQLite database for reading, even on a full or read-only disk.

A database with a write-ahead log has two side files, `-wal` and `-shm`. An ordinary reader creates them and
writes 32 KB to the second, so it needs free space and write permission.
"""

from __future__ import annotations

import os
import sqlite3
from pathlib import Path

SIDE_FILES = ("-wal", "-shm")
"""The suffixes of the side files (write-ahead log and its index) that SQLite keeps next to a database."""


def connect_for_reading(file: Path) -> sqlite3.Connection:
    """Open an existing SQLite database for reading, even if its disk is full or read-only.

    The connection also sees transactions that a killed process left in the write-ahead log.

    Raises:
        sqlite3.Error: the database is missing, unreadable or damaged.
    """
    # A read-only connection would leave side files behind, which the database's owner might be unable to
    # write. The mode `rw` removes them, and creates no database.
    if os.access(file, os.W_OK) and os.access(file.parent, os.W_OK):
        try:
            return _connect(file, "mode=rw")
        except sqlite3.OperationalError:
            pass
    if all(os.path.exists(f"{file}{suffix}") for suffix in SIDE_FILES):
        # This respects the locks of a writer. Without a writer, it builds the log's index in memory.
        return _connect(file, "mode=ro&readonly_shm=1")
    return _connect(file, "immutable=1")  # Without side files, no process has the database open.


def _connect(file: Path, options: str) -> sqlite3.Connection:
    connection = sqlite3.connect(f"{file.as_uri()}?{options}", uri=True)
    try:
        connection.execute("PRAGMA temp_store = MEMORY")
        # The first query opens the side files.
        connection.execute("SELECT count(*) FROM sqlite_master").fetchall()
    except BaseException:
        connection.close()
        raise
    return connection
