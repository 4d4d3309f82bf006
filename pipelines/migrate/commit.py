"""Store the files of a migration so that a kill or a full disk leaves either all of them or none.

Each file is first *staged* under a hidden name beside its target, which no release reads. Writing `home.json`
with the list of staged files then commits the migration. What remains are renames, which need no space, and
which the next command completes after a kill.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

from nextscale.assets.home.home_file import FILE, HomeFile, format_home_file
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage


def commit_files(home: str, files: Mapping[str, bytes]) -> None:
    """Store files by their URIs. One of them is the home's new `home.json`.

    Raises:
        UserError: a file cannot be written. The home is then unchanged.
    """
    own = storage.join(home, FILE)
    paths = sorted(uri.removeprefix(f"{home}/") for uri in files if uri != own)
    _clear_unfinished(home)
    staged = []
    try:
        for uri, data in files.items():
            storage.publish_bytes(_locate_staged(uri), data)
            staged.append(_locate_staged(uri))
        pending = HomeFile.model_validate_json(files[own]).model_copy(update={"pending": paths or [FILE]})
        uri = own
        storage.publish_bytes(own, format_home_file(pending))
    except UserError as error:
        for one in staged:
            storage.tidy(one)
        raise type(error)(
            error.what, uri if error.where == _locate_staged(uri) else error.where, error.fix
        ) from error
    move_staged_files(home, paths)


def move_staged_files(home: str, paths: Iterable[str]) -> None:
    """Move the staged files of a committed migration into place, and `home.json` last."""
    for uri in (storage.join(home, path) for path in (*paths, FILE)):
        if storage.exists(staged := _locate_staged(uri)):
            storage.move(staged, uri)


def _clear_unfinished(home: str) -> None:
    """Remove the temporary files of a killed migration, without walking the home's outputs."""
    for folder in ("recipes", "raw"):
        storage.clear_unfinished(storage.join(home, folder))
    for path in () if storage.is_remote(home) else Path(home).glob(f"{storage.TEMPORARY_PREFIX}[0-9a-f]*"):
        storage.tidy(str(path))


def _locate_staged(uri: str) -> str:
    folder, _, name = uri.rpartition("/")
    return f"{folder}/{storage.TEMPORARY_PREFIX}migrated-{name}"
