"""Recognise a local source in which nothing has changed, so that its tables need not be parsed again.

Every run, `nextscale status` and the sensor `discover` look at the sources. A listing takes about twenty
times as long as one `stat` of each file. The states are kept in the user's cache folder, because inodes mean
nothing on another machine.
"""

from __future__ import annotations

import hashlib
import os
import time
from typing import Literal

from nextscale import __version__
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_cached, write_cached
from nextscale.infra.files.walk import walk
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.ingest.sources.places import roots
from nextscale.jobs.ingest.sources.settings import Listed, Mix, Source
from nextscale.jobs.ingest.sources.survey.tree import HOME_AREAS

SETTLING_SECONDS = 2
"""The age that every file needs. Some disks round times to this, so a second write could go unnoticed."""

Outcome = Literal["listed", "unchanged"]
"""The recorded result: discovery has listed the files, or a comparison found them equal to the listing."""


class SourceState:
    """The state of a source's files at the time of this object's creation.

    Create it before the source is listed, so that a file that changes meanwhile is noticed next time.

    Args:
        areas: the folders in the home that hold the source's listings. A change in them voids a record.
        settings: everything else on which a listing depends, as JSON values.
    """

    def __init__(self, source: Source, home: str, areas: list[str], settings: object) -> None:
        self._areas = [storage.join(home, area) for area in areas]
        self._name, self._settings = f"sources/{digest([home, areas])}", settings
        self._files = _hash_files(source, home)

    def is_recorded(self, outcome: Outcome) -> bool:
        """Return whether `record` was called with this outcome for the same files, settings and listings."""
        return bool(self._files) and read_cached(f"{self._name}.{outcome}") == self._hash_all()

    def record(self, outcome: Outcome) -> None:
        """Remember an outcome for these files, and for the listings that the home has now."""
        if self._files:
            write_cached(f"{self._name}.{outcome}", self._hash_all())

    def _hash_all(self) -> str:
        stored = [str(file) for area in self._areas for file in storage.list_files(area)]
        return digest([__version__, self._settings, self._files, stored])


def _hash_files(source: Source, home: str) -> str | None:
    """Hash the names, sizes, times and inodes of a source's files.

    The result is None if a part of the source is no readable local folder, or if a file has just changed.
    """
    parts = source.parts.values() if isinstance(source, Mix) else [source]
    folders = [root.folder for root in roots(source)]
    if not all(isinstance(one, Listed) for one in parts) or not all(map(os.path.isdir, folders)):
        return None
    found, left_out = hashlib.sha256(), dict[str, str]()
    settled = time.time_ns() - SETTLING_SECONDS * 10**9
    outputs = tuple(f"{storage.absolute(home).rstrip('/')}/{area}/" for area in HOME_AREAS)
    try:
        for folder in folders:
            own = tuple(one for one in outputs if not f"{folder}/".startswith(one))
            # A folder's times reveal a file that was there during a listing, and has gone again.
            for path, file in walk(folder, storage.is_leftover, left_out, with_folders=True):
                if path.startswith(own):  # The home may lie in the source, and changes with every run.
                    continue
                if file.st_ctime_ns > settled:
                    return None
                line = f"{path}\0{file.st_size} {file.st_mtime_ns} {file.st_ctime_ns} {file.st_ino}\0"
                found.update(line.encode(errors="surrogateescape"))
    except OSError:
        return None
    found.update(ascii(left_out).encode())
    return found.hexdigest()
