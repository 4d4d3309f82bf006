"""This module limits the fingerprint of a corrected drop to the corrections of the drop's own records.

Finding these corrections reads the drop's catalogues, so their hash is cached in the home. The cache key is
the *family fingerprint*: the fingerprint that the output would have with all of its family's corrections.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from nextscale.assets.home.corrections import read_corrections
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.jobs.curate.corrections.log import is_current_edition
from nextscale.jobs.curate.corrections.scope import hash_drop_corrections

_FOLDER = "cache/corrections-1"

_ENTRIES_PER_DROP = 32
"""The number of cached hashes per drop. Variants, and runs that began before a correction, need their own."""


class DropCorrections:
    """The hash of each drop's corrections in a home. Only `save` writes to the home."""

    def __init__(self, home: str, family_hashes: Mapping[str, str]) -> None:
        self._home, self._family_hashes = home, family_hashes
        self._known: dict[tuple[str, str], str | None] = {}
        self._unsaved: set[tuple[str, str]] = set()

    def find_hash(
        self, asset: JobAsset, drop: str, family_fingerprint: str, inputs: Mapping[str, Sequence[str]]
    ) -> str | None:
        """Return the hash of the corrections that can change a drop, or None if there are none."""
        family = asset.key.partition("/")[0]
        if not is_current_edition(family_hash := self._family_hashes.get(family)):
            return family_hash
        uri = storage.join(self._home, _FOLDER, asset.key, f"{drop}.json")
        if (key := (uri, family_fingerprint)) not in self._known:
            self._known.update({(uri, name): value for name, value in _read_entries(uri).items()})
        if key not in self._known:
            if (log := read_corrections(self._home)).hashes.get(family) != family_hash:
                return family_hash  # The job reports that other corrections were applied in the meantime.
            self._known[key] = hash_drop_corrections(log, asset.corrects, inputs)
            self._unsaved.add(key)
        return self._known[key]

    def save(self) -> None:
        """Add the hashes that were computed from catalogues to the home's cache."""
        while self._unsaved:
            uri, name = self._unsaved.pop()
            entries = [*_read_entries(uri).items(), (name, self._known[uri, name])]
            write_entry(uri, json.dumps(entries[-_ENTRIES_PER_DROP:]).encode())


def _read_entries(uri: str) -> dict[str, str | None]:
    return dict(json.loads(read_entry(uri) or b"[]"))
