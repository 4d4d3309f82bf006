"""Track which processes are alive, through liveness files in a shared folder.

A process holds a lock on its liveness file, and the kernel releases the lock when the process ends for any
reason. Processes on one machine are therefore identified without PIDs and host names, which containers reuse.
Another machine may not see the lock, because network file systems differ, so each process also touches its
file as a heartbeat. Another machine considers the process dead only if the file has not been touched for
`SILENCE_SECONDS`, by the file system's clock.

A liveness file contains the id of the machine, followed by a free-form *note* from its process.
"""

from __future__ import annotations

import fcntl
import itertools
import os
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from nextscale.infra.files.permissions import explain_denied_writes
from nextscale.infra.system.turns import waiting

BEAT_SECONDS = 20
"""The interval in seconds at which a process touches its liveness file, as a heartbeat."""

SILENCE_SECONDS = 120
"""The time in seconds without a heartbeat after which another machine considers a process dead."""

TURN_SECONDS = 1
"""The interval in seconds at which `in_turn` retries a lock file that another process holds."""


class TakenError(Exception):
    """Another live process holds the liveness file. The exception's argument is the note in that file."""


@contextmanager
def show_life(path: Path, note: str = "", keep_on_error: bool = False) -> Iterator[int]:
    """Mark this process as alive by holding a liveness file, until the block or the process ends.

    Yields the file's descriptor, through which the caller can write notes. A child process that inherits the
    descriptor also holds the lock. With `keep_on_error`, an exception leaves the file behind for `find_dead`,
    just as a killed process does.

    Raises:
        TakenError: another live process holds this file.
    """
    with explain_denied_writes(path):
        path.parent.mkdir(parents=True, exist_ok=True)
        descriptor = _open_unless_taken(path)
    over, is_kept = threading.Event(), False
    thread = threading.Thread(
        target=_send_heartbeats, args=(descriptor, over), name=f"alive-{path.name}", daemon=True
    )
    try:
        os.truncate(descriptor, 0)
        os.write(descriptor, f"{machine_id()}\n{note}".encode())
        thread.start()
        yield descriptor
    except Exception:
        is_kept = keep_on_error and thread.ident is not None
        raise
    finally:
        over.set()
        if thread.ident is not None:
            thread.join()
        if not is_kept:
            path.unlink(missing_ok=True)
        os.close(descriptor)


@contextmanager
def in_turn(path: Path, on_wait: Callable[[], None] = lambda: None) -> Iterator[int]:
    """Hold a liveness file as a lock between processes, first waiting until no other process holds it.

    `on_wait` is called once if this process has to wait. Yields the file's descriptor, as `show_life` does.
    """
    with ExitStack() as stack:
        for attempt in itertools.count():
            # Only the attempt is guarded, because the caller's block may raise a `TakenError` of its own.
            with suppress(TakenError):
                descriptor = stack.enter_context(show_life(path))
                break
            if not attempt:
                on_wait()
            with waiting():
                time.sleep(TURN_SECONDS)
        yield descriptor


def find_dead(folder: Path) -> list[Path]:
    """Return the liveness files in a folder whose processes died without removing them.

    The caller must delete these files.
    """
    return [path for path in folder.glob("*") if _is_dead(path)]


def replace_note(descriptor: int, note: str) -> None:
    """Replace the note (free-form text) in a liveness file, the lock file that shows this process is alive.

    A note that is shorter than the previous one is padded with spaces.
    """
    # Overwrite the file in one call and never truncate it, so that a reader cannot find it empty.
    os.pwrite(descriptor, f"{machine_id()}\n{note}".encode().ljust(os.fstat(descriptor).st_size), 0)


def read_live_notes(folder: Path) -> list[str]:
    """Return the note (free-form text) that each live process has written into its lock file in a folder.

    This needs no write permission.
    """
    notes = []
    for path in sorted(folder.glob("*")):
        with suppress(OSError), path.open(errors="replace") as file:
            machine, _, note = file.read().partition("\n")
            if note and _is_seen_alive(file.fileno(), machine):
                notes.append(note)
    return notes


def _is_seen_alive(descriptor: int, machine: str) -> bool:
    """Return whether a live process holds a liveness file that is open for reading only.

    Unlike `_is_held`, this compares the last heartbeat with this machine's clock.
    """
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError:
        pass  # The file system has no locks.
    else:
        if machine == machine_id():
            return False
    return abs(time.time() - os.fstat(descriptor).st_mtime) < SILENCE_SECONDS


def _open_unless_taken(path: Path) -> int:
    while True:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o666)
        if _is_held(descriptor, path.parent):
            with open(descriptor) as file:
                raise TakenError(file.read().partition("\n")[2])
        with suppress(FileNotFoundError):
            if os.path.samestat(os.stat(path), os.fstat(descriptor)):
                return descriptor
        os.close(descriptor)  # The previous owner has deleted the file in the meantime, so try again.


def _is_dead(path: Path) -> bool:
    try:
        # NFS locks only files that are open for writing.
        descriptor = os.open(path, os.O_RDWR if os.access(path, os.W_OK) else os.O_RDONLY)
    except FileNotFoundError:
        return False
    try:
        # The owner of an empty file is about to lock it, so we must not take the lock first.
        return os.fstat(descriptor).st_size > 0 and not _is_held(descriptor, path.parent)
    finally:
        os.close(descriptor)


def _is_held(descriptor: int, folder: Path) -> bool:
    """Return whether another live process holds an open liveness file. If none does, take its lock."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError:
        is_sure = False  # The file system has no locks.
    else:
        is_sure = True
    machine = os.pread(descriptor, 100, 0).partition(b"\n")[0].decode()
    if not machine or (is_sure and machine == machine_id()):
        return False
    return _read_clock(folder) - os.fstat(descriptor).st_mtime < SILENCE_SECONDS


def _read_clock(folder: Path) -> float:
    """Return the current time of a folder's file system, or of this machine if the folder is unwritable."""
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            return os.fstat(file.fileno()).st_mtime
    except OSError:
        return time.time()


def _send_heartbeats(descriptor: int, over: threading.Event) -> None:
    while not over.wait(BEAT_SECONDS):
        with suppress(OSError):  # The network may be down for a moment.
            os.utime(descriptor)


def machine_id() -> str:
    """Return an id of the running kernel, which is the same in all containers on this machine."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return f"{uuid.getnode():x}"  # macOS
