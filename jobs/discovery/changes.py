"""Compare a source's current files with its last listing, without writing a new listing."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from nextscale.infra.outputs.document import Family
from nextscale.jobs.discovery.discover import list_drops, raw_outputs, read_source_state
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.listings.stamps import parse_version
from nextscale.jobs.ingest.sources.shards import Shard, read_shards
from nextscale.jobs.recipe import Recipe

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

    Raises:
        UserError: the source has nothing to read, or cannot be reached.
    """
    state = read_source_state(recipe, home, family)
    if state.is_recorded("listed") or state.is_recorded("unchanged"):
        return Changes(frozenset(), frozenset(), frozenset(), frozenset())
    changes = _compare_listings(recipe, home, family, raw_outputs(recipe, home, family))
    if not changes:
        state.record("unchanged")
    return changes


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
