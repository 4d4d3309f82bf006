"""Add finished folders to the example data's folder, without replacing any file that the user put there.

A dataset's folders are prepared in the hidden folder `.example-data`, and renamed into place when all of them
are complete. A *receipt* in the hidden folder records what was written, and where it came from.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from pydantic import BaseModel, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.permissions import explain_denied_writes

MOVE_AWAY = "Move it away, or choose another folder"


class Receipt(BaseModel):
    """The record of what was written from one dataset."""

    origin: list[str]
    """The dataset's addresses, or the path of the user's folder."""
    credit: str | None
    """The authors and the licence of a published dataset, or None for the user's own data."""
    files: list[str]
    """The paths of the written files, below the example data's folder."""

    def list_entries(self) -> list[str]:
        """Return the names of the written files and folders at the top of the example data's folder."""
        return sorted({file.partition("/")[0] for file in self.files})


class Destination:
    """The place of one dataset in the example data's folder.

    Attributes:
        work: a folder for downloads, which survives an interruption and is removed at the end.
        staged: the folder in which to prepare the files, with the layout that they will have.
    """

    def __init__(self, folder: Path, name: str) -> None:
        self._folder = folder
        self._receipt = _state(folder) / f"{name}.json"
        self.work = _state(folder) / name
        self.staged = self.work / "staged"

    def recover(self) -> Receipt | None:
        """Finish an interrupted `publish`, and return the receipt if any of the dataset's files are there."""
        try:
            receipt = Receipt.model_validate_json(self._receipt.read_bytes())
        except FileNotFoundError, ValidationError:
            return None
        self._move_into_place()
        return receipt if any((self._folder / file).exists() for file in receipt.files) else None

    def is_complete(self, receipt: Receipt) -> bool:
        """Return whether the folders and the licence that a receipt lists exist, even if they were edited."""
        return all((self._folder / entry).exists() for entry in receipt.list_entries())

    def begin(self, entries: Sequence[str]) -> None:
        """Check that the dataset's files and folders can be created, and start with an empty `staged`.

        Raises:
            UserError: one of the names in `entries` is taken.
        """
        for entry in entries:
            self._require_free(entry)
        self._receipt.unlink(missing_ok=True)
        storage.remove(str(self.staged))
        self.staged.mkdir(parents=True)

    def publish(self, origin: list[str], credit: str | None) -> Receipt:
        """Write the receipt for the files in `staged`, and move them into the example data's folder."""
        files = sorted(
            str(path.relative_to(self.staged)) for path in self.staged.rglob("*") if path.is_file()
        )
        receipt = Receipt(origin=origin, credit=credit, files=files)
        storage.publish_bytes(str(self._receipt), receipt.model_dump_json().encode())
        self._move_into_place()
        return receipt

    def _move_into_place(self) -> None:
        for path in sorted(self.staged.glob("*")):
            self._require_free(path.name)
            path.rename(self._folder / path.name)
        storage.remove(str(self.work))

    def _require_free(self, entry: str) -> None:
        path = self._folder / entry
        is_empty_folder = path.is_dir() and not path.is_symlink() and not any(path.iterdir())
        if os.path.lexists(path) and not is_empty_folder:
            raise UserError("exists already, and would be overwritten", str(path), MOVE_AWAY)


@contextmanager
def lock_folder(folder: Path) -> Iterator[None]:
    """Create the example data's folder, and keep other processes from writing example data to it.

    Raises:
        UserError: the folder cannot be created, or another process is writing to it.
    """
    try:
        with explain_denied_writes(_state(folder)):
            _state(folder).mkdir(parents=True, exist_ok=True)
    except (FileExistsError, NotADirectoryError) as error:
        raise UserError("not a folder", str(folder), "Choose another folder") from error
    with (_state(folder) / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise UserError("another process is writing example data", str(folder), "Wait for it") from error
        yield


def _state(folder: Path) -> Path:
    return folder / ".example-data"
