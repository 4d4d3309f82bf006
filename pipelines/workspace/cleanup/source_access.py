"""Find out which sources cannot give a home its records back, so that the home may have their last copies.

A source counts as *unreadable* in these cases:

- Listing it fails, or finds no records.
- Files have gone or changed since the last run that curated it. Only a run confirms that records have left.
- Files have gone, and left an empty folder or a broken link, as an unmounted disk does.
- It is a list of URLs or a plug-in, whose records cannot be checked, and its curation is not finished.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import cache

from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.stored import StoredOutput
from nextscale.assets.home.images.sharing import writes_documents
from nextscale.assets.home.locate import raw_family
from nextscale.infra.errors import UserError, one_line
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Family
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.discovery.discover import list_drops, raw_outputs
from nextscale.jobs.ingest.sources.listings.unmounted import list_unmounted
from nextscale.jobs.ingest.sources.places import roots
from nextscale.jobs.ingest.sources.settings import Listed, Mix, PluginSource, fetch_of
from nextscale.jobs.ingest.sources.shards import Shard, read_shards
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.home import Workspace

_File = tuple[str, int, str]
"""The name, the size and the version of a listed file."""


@dataclass(frozen=True, order=True)
class UnreadableSource:
    """A source that cannot be read now."""

    names: tuple[str, ...]
    """The folder of each part, or the recipe key of a source without folders."""
    reason: str

    def describe(self) -> str:
        """Return a clause that names the source and the reason, for a terminal."""
        return printable(f"the source {', '.join(self.names)} cannot be read as it was ({self.reason})")

    def format_options(self) -> str:
        """Return the options with which `nextscale clean` deletes the last copies of the source's records."""
        return printable(shlex.join(word for name in self.names for word in ("--delete-last-copies", name)))


@dataclass(frozen=True)
class _Key:
    """A family's source. It is the same source under any settings, as long as its folders are the same."""

    family: Family
    names: tuple[str, ...]


class SourceAccess:
    """The sources that a home's outputs were built from. Each is listed at most once, on demand."""

    def __init__(
        self, workspace: Workspace, stored: Sequence[StoredOutput], given_up: Collection[str]
    ) -> None:
        """Collect the sources of the current recipe and of the `stored` outputs.

        `stored` must be in dependency order. The sources in `given_up` never count as unreadable.

        Raises:
            UserError: a name in `given_up` is no source of the home.
        """
        self._workspace, self._stored = workspace, stored
        self._current = [_identify(workspace.recipe, family) for family in workspace.recipe.sources.given()]
        self._recipes = dict.fromkeys(self._current, workspace.recipe)
        self._listings = defaultdict[_Key, set[str]](set)
        self._by_output = defaultdict[str, set[_Key]](set)
        for one in stored:
            self._add_output(one)
        known = {name for key in self._recipes for name in key.names}
        self._given_up = {one if one in known else storage.absolute(one).rstrip("/") for one in given_up}
        if unknown := self._given_up - known:
            raise UserError(
                "is no source of this home", min(unknown), f"Its sources: {', '.join(sorted(known))}"
            )
        self._explain = cache(self._explain_unreadable)

    def find_unreadable(self, folder: str | None = None) -> list[UnreadableSource]:
        """Return the unreadable sources of an output folder, or of the current recipe if `folder` is None.

        An output whose inputs are unknown may come from any source of its family, or else of the home.
        """
        keys: Collection[_Key] = self._current
        if folder:
            family = folder.removeprefix(f"{self._workspace.home}/curated/").partition("/")[0]
            keys = self._by_output[folder] or [one for one in self._recipes if one.family == family]
            keys = keys or self._recipes
        checked = (key for key in keys if not self._given_up.issuperset(key.names))
        return sorted({UnreadableSource(key.names, why) for key in checked if (why := self._explain(key))})

    def _add_output(self, stored: StoredOutput) -> None:
        recipe, own = stored.recipe or self._workspace.recipe, self._by_output[stored.place.folder]
        for asset, folders in stored.place.upstream.items():
            if (family := raw_family(asset)) is None:
                own.update(key for one in folders if "/curated/" in one for key in self._by_output[one])
            elif family in recipe.sources.given():
                own.add(key := _identify(recipe, family))
                self._recipes.setdefault(key, recipe)
                self._listings[key].update(folders)

    def _explain_unreadable(self, key: _Key) -> str | None:
        """Return the reason why a source is unreadable, or None if it is readable."""
        recipe, home = self._recipes[key], self._workspace.home
        source, is_curated = recipe.sources.given()[key.family], self._is_curated(key)
        parts = list(source.parts.values()) if isinstance(source, Mix) else [source]
        if not is_curated and any(isinstance(one, PluginSource) or fetch_of(one) for one in parts):
            return "its records cannot be checked, and its curation is not finished"
        if not any(isinstance(one, Listed) for one in parts):
            return None
        latest = set(raw_outputs(recipe, home, key.family).values()) if key in self._current else set()
        if not (latest or self._listings[key]):
            return None  # The home has nothing from this source.
        try:
            now = _list_files(
                shard for some in list_drops(recipe, home, key.family).values() for shard in some
            )
        except (UserError, OSError) as error:
            return error.what if isinstance(error, UserError) else one_line(error)
        by_listing = {one: _read_listing(one) - now for one in latest | self._listings[key]}
        gone = set[_File]().union(*by_listing.values())
        missing = {name for name, *_ in gone}.difference(name for name, *_ in now)
        if unmounted := list_unmounted(source, (name.partition("#")[0] for name in missing)):
            return f"{unmounted[0]} has lost all of its files, as if a disk were not mounted"
        if changed := set[_File]().union(*(by_listing[one] for one in latest)) if is_curated else gone:
            return f"{min(changed)[0]} has gone or changed, and no run has curated the source since"
        return None

    def _is_curated(self, key: _Key) -> bool:
        """Return whether the current recipe has documents from all drops of a source's last listing."""
        if key not in self._current or not (drops := self._workspace.drops()[key.family]):
            return False
        done = {(one.place.asset.key, one.place.partition) for one in self._stored if one.is_current}
        return any(
            asset.family == key.family and all((asset.key, drop) in done for drop in drops)
            for asset in filter(writes_documents, job_assets(self._workspace.recipe))
        )


def _identify(recipe: Recipe, family: Family) -> _Key:
    folders = tuple(root.folder for root in roots(recipe.sources.given()[family]))
    return _Key(family, folders or (f"sources.{family}",))


def _list_files(shards: Iterable[Shard]) -> set[_File]:
    return {(file.uri, file.bytes, file.version) for shard in shards for file in shard.files}


def _read_listing(folder: str) -> set[_File]:
    return _list_files(read_shards(folder)) if storage.is_there(folder) else set()
