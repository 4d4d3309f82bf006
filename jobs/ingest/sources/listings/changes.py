"""Compare a source's current files with its last listing, without writing a new listing."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping
from dataclasses import dataclass

from nextscale import __version__
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_cached, write_cached
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.ingest.sources.discover import identify_listing, list_drops, raw_outputs
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.listings.stamps import parse_version
from nextscale.jobs.ingest.sources.places import roots
from nextscale.jobs.ingest.sources.shards import Shard, read_shards
from nextscale.jobs.ingest.sources.survey.tree import list_tree

_Files = dict[str, object]


@dataclass(frozen=True)
class Changes:
    """The names of the files that were added to, removed from or changed in a source since its last listing.

    A file counts as changed if its size differs, or if its caption or metadata in a table such as
    `metadata.csv` differs. It also counts if its inode and ctime show that it was replaced. Modification
    times are ignored, because they change with every copy.
    """

    added: frozenset[str]
    removed: frozenset[str]
    changed: frozenset[str]
    listings: frozenset[str]
    """The output folders of the listings that the next run would replace."""

    def __bool__(self) -> bool:
        return bool(self.added or self.removed or self.changed)

    def __str__(self) -> str:
        found = {"added": self.added, "removed": self.removed, "changed": self.changed}
        return ", ".join(f"{len(some):,} {what} ({min(some)})" for what, some in found.items() if some)


def changes_of(recipe: Recipe, home: str, family: Family) -> Changes:
    """List a family's source again, and return how its files differ from the stored listings.

    Parsing a large source takes long, so the user's cache remembers the state of files that had no changes.

    Raises:
        UserError: the source has nothing to read, or cannot be reached.
    """
    folders, record = raw_outputs(recipe, home, family), f"unchanged-sources/{digest([home, family])}"
    # The state is taken first, so that a file that changes during the listing is noticed next time.
    state = _hash_state(recipe, home, family, folders)
    if state and read_cached(record) == state:
        return Changes(frozenset(), frozenset(), frozenset(), frozenset())
    changes = _compare_listings(recipe, home, family, folders)
    if state and not changes:
        write_cached(record, state)
    return changes


def _hash_state(recipe: Recipe, home: str, family: Family, folders: Mapping[str, str]) -> str | None:
    """Hash everything on which a local source's changes depend, without reading any of its files.

    The result is None for a source in an object store, or if a file vanishes meanwhile.
    """
    found = hashlib.sha256(digest([__version__, identify_listing(recipe, family), dict(folders)]).encode())
    for root in roots(recipe.sources.given()[family]):
        if storage.is_remote(root.folder):
            return None
        try:
            for file in list_tree(root.folder, home).files:
                status = os.stat(file.uri)
                found.update(os.fsencode(f"{file} {status.st_ino} {status.st_ctime_ns}\n"))
        except OSError, UserError:
            return None
    return found.hexdigest()


def _compare_listings(recipe: Recipe, home: str, family: Family, folders: Mapping[str, str]) -> Changes:
    then = {drop: _files(read_shards(folder)) for drop, folder in folders.items()}
    now = {drop: _files(shards) for drop, shards in list_drops(recipe, home, family).items()}
    before, after = (
        {name: one for files in side.values() for name, one in files.items()} for side in (then, now)
    )
    return Changes(
        frozenset(after.keys() - before.keys()),
        frozenset(before.keys() - after.keys()),
        frozenset(name for name in before.keys() & after.keys() if before[name] != after[name]),
        frozenset(folder for drop, folder in folders.items() if then[drop] != now.get(drop)),
    )


def _files(shards: list[Shard]) -> _Files:
    files = (file for shard in shards for file in shard.files)
    return {file.uri: (file.bytes, facts_of(file), parse_version(file.version)[1]) for file in files}
