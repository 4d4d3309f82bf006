"""Where each output is or will be, given the recipe, the drops, and the manifests published so far.

An output's folder is named by a fingerprint of its settings and its inputs' manifests, so it is known
as soon as the inputs are finished. If older code made it from the same settings and inputs, that folder
is used.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import takewhile
from typing import TYPE_CHECKING

from nextscale.assets.compat.legacy_home import adopt_legacy_outputs
from nextscale.assets.graph import job_assets
from nextscale.assets.home.drop_chains import Link, cut_chain, read_chain, write_chain
from nextscale.assets.home.input_partitions import NotReadyError as NotReadyError
from nextscale.assets.home.input_partitions import input_partitioning as input_partitioning
from nextscale.assets.home.input_partitions import partitions_read
from nextscale.assets.home.input_partitions import raw_family as raw_family
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.namespace import UNPREFIXED, Namespace
from nextscale.assets.partitions import FAMILIES, Drops, partition_keys
from nextscale.assets.selection import select
from nextscale.infra import storage
from nextscale.infra.document import Family
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import Manifest, digest, find_manifest, fingerprint
from nextscale.jobs.sources.discover import raw_asset

if TYPE_CHECKING:
    import dagster as dg

_AT_ONCE = 32

MOST_HASHES = 64
"""A fingerprint covers all earlier drops, but with no more hashes than this: one stands for the oldest."""


@dataclass(frozen=True)
class Place:
    """An output of an asset: its folder, and the folders it is made from."""

    asset: JobAsset
    partition: str | None
    folder: str
    fingerprint: str
    upstream: dict[str, list[str]]
    """The folders of other assets, by key."""
    find: Callable[[str], Manifest | None] = field(default=find_manifest, repr=False, compare=False)
    previous: Place | None = field(default=None, repr=False, compare=False)
    """If the asset reads its own outputs for earlier drops: the last of them."""
    older: str | None = None
    """The version of the job that made or began it, if that is not today's."""

    @property
    def version(self) -> str:
        """The version of the job that makes it."""
        return self.older or self.asset.version

    @property
    def inputs(self) -> dict[str, list[str]]:
        """All folders that it is made from. Not kept: each drop would hold a list of all earlier ones."""
        earlier, place = [], self.previous
        while place is not None:
            earlier.append(place.folder)
            place = place.previous
        return self.upstream | ({self.asset.key: earlier[::-1]} if self.asset.earlier_drops else {})

    @cached_property
    def manifest(self) -> Manifest | None:
        """The published manifest, or None while the output is not finished."""
        return self.find(self.folder)

    @cached_property
    def content(self) -> str | None:
        """The hash of the published content, or None; computed once, as all later drops need it."""
        return self.manifest.hash if self.manifest else None


class Locator:
    """Finds places for one state of the home; create a new one after something has been published."""

    def __init__(self, project: Project, drops: Drops, *, recall: bool = False) -> None:
        """With `recall`, the outputs of earlier drops are taken from the home's list instead of located."""
        self.project, self._recall = project, recall
        self._drops = drops
        self._assets = {asset.key: asset for asset in job_assets(project.recipe)}
        self._places: dict[tuple[str, str | None], Place] = {}
        self._listings: dict[Family, Mapping[str, str]] = {}
        self._raw: dict[str, tuple[str, str]] = {}
        self._numbers = {drop: number for some in drops.values() for number, drop in enumerate(some)}
        self._chains: dict[str, list[tuple[Place | None, list[str]]]] = {}
        self._recalled: dict[str, int] = {}
        self._asked: set[tuple[str, str | None]] = set()
        self._adopted = adopt_legacy_outputs(
            project.old_home, project.recipe, self._assets, drops, project.rebuild, self._listing
        )

    def place(self, key: str, partition: str | None = None) -> Place:
        """The place of one output.

        Raises:
            NotReadyError: an input is not finished; the error names it.
        """
        if (key, partition) not in self._places:
            self._places[key, partition] = self._locate(self._assets[key], partition)
        return self._places[key, partition]

    def find(self, key: str, partition: str | None) -> Place | None:
        """The place of one output, or None if an input is not finished."""
        try:
            return self.place(key, partition)
        except NotReadyError:
            return None

    def read_ahead(self, assets: Iterable[JobAsset]) -> None:
        """In a store, read the manifests of some assets and of their inputs, several at a time."""
        for asset in assets:
            self._read_ahead(
                asset.key, partition_keys(asset.partitioning, asset.levels, self._drops[asset.family])
            )

    def _read_ahead(self, key: str, partitions: Sequence[str | None]) -> None:
        if not storage.is_remote(self.project.home):
            return
        asset, new = self._assets.get(key), [one for one in partitions if (key, one) not in self._asked]
        self._asked.update((key, one) for one in new)
        if not new:
            return

        def read(partition: str | None) -> None:
            with suppress(NotReadyError):
                if asset is None:
                    self._finished(key, partition)
                else:
                    self.project.find_manifest(self.place(key, partition).folder)

        if asset:
            with suppress(NotReadyError):
                for one in asset.inputs:
                    read_by_any = (its for own in new for its in self._partitions(asset, own, one))
                    self._read_ahead(one, list(dict.fromkeys(read_by_any)))
        read(new[0])  # alone: it also reads what all have in common
        if asset and asset.earlier_drops:  # each one's folder depends on the one before it
            for partition in new[1:]:
                read(partition)
        else:
            storage._concurrently(read, new[1:], self.project.home)

    def _locate(self, asset: JobAsset, partition: str | None) -> Place:
        find = self.project.find_manifest
        if old := self._adopted.get((asset.key, partition)):
            name = old.folder.rpartition("/")[2]
            return Place(asset, partition, old.folder, name, old.upstream, find, older=old.version)
        found: dict[str, list[tuple[str, str]]] = {}
        for key in asset.inputs:
            keys = self._partitions(asset, partition, key)
            if not keys:
                _, family = input_partitioning(key, self._assets)
                fix = f"Discover {raw_asset(family)}"
                raise NotReadyError("no data has been discovered yet", describe(asset.key, partition), fix)
            if len(keys) > 1:
                self._read_ahead(key, keys)
            found[key] = [self._finished(key, one) for one in keys]
        recipe = self.project.recipe
        hashes = {key: [content for _, content in pairs] for key, pairs in found.items()}
        previous = None
        if asset.earlier_drops:
            previous, hashes[asset.key] = self._earlier(asset, self._numbers[str(partition)])
        name = asset.fingerprint(recipe, partition, hashes)
        folder = asset.folder(self.project.home, partition, name)
        inputs = {key: [place for place, _ in pairs] for key, pairs in found.items()}
        place = Place(asset, partition, folder, name, inputs, find, previous)
        if not asset.earlier_versions or asset.key in self.project.rebuild:
            return place
        # Before Python 3.12, all threads share a lock for `manifest`. Those in a store are read only once.
        if find(folder) if storage.is_remote(folder) else place.manifest:
            return place
        # A copy, which has not looked for its manifest yet: the caller may be about to make it.
        return replace(self._of_older_code(place, hashes))

    def _of_older_code(self, today: Place, hashes: dict[str, list[str]]) -> Place:
        """The latest finished output of an earlier version; else a costly one that began; else `today`."""
        asset, partition, recipe = today.asset, today.partition, self.project.recipe
        area = asset.folder(self.project.home, partition, "")
        if not (there := storage.list_folders(area)):
            return today
        settings = asset.compared_settings(recipe, partition)
        names = {one: fingerprint(asset.key, one, settings, hashes) for one in asset.earlier_versions}
        older = [
            replace(today, folder=storage.join(area, name), fingerprint=name, older=version)
            for version, name in names.items()
            if name in there
        ]
        if finished := next((place for place in older if place.manifest), None):
            return finished
        is_continued = older and today.fingerprint not in there and asset.is_costly(recipe, partition)
        return older[0] if is_continued else today

    def _earlier(self, asset: JobAsset, count: int) -> tuple[Place | None, list[str]]:
        """Of an asset's first `count` outputs: the last, and hashes that cover the content of all."""
        drops = self._drops[asset.family]
        if asset.key not in self._chains:
            self._chains[asset.key] = [(None, [])]
            for number, link in enumerate(self._recalled_links(asset)):
                folder = asset.folder(self.project.home, drops[number], link.fingerprint)
                previous, _ = self._chains[asset.key][-1]
                self._extend(
                    Place(asset, drops[number], folder, link.fingerprint, {}, previous=previous), link.content
                )
            self._read_ahead(asset.key, drops[len(self._chains[asset.key]) - 1 : count])
        chain = self._chains[asset.key]
        while len(chain) <= count:
            _, content = self._finished(asset.key, drop := drops[len(chain) - 1])
            self._extend(self.place(asset.key, drop), content)
        return chain[count]

    def _extend(self, place: Place, content: str) -> None:
        chain = self._chains[place.asset.key]
        _, hashes = chain[-1]
        older = hashes if len(hashes) < MOST_HASHES else [digest(hashes)]
        chain.append((place, [*older, content]))

    def _recalled_links(self, asset: JobAsset) -> list[Link]:
        """The listed outputs, up to the first drop whose data has changed."""
        if not self._recall or not self._keeps_list(asset):
            return []
        listed = zip(
            read_chain(self.project.home, asset.key, self._makers(asset)), self._listed(asset), strict=False
        )
        links = [link for link, _ in takewhile(lambda pair: pair[0].listing == pair[1], listed)]
        self._recalled[asset.key] = len(links)
        return links

    def remember(self) -> None:
        """List the outputs of earlier drops that had to be located, for `recall`."""
        for key, chain in self._chains.items():
            if self._keeps_list(asset := self._assets[key]) and len(chain) - 1 > self._recalled.get(key, 0):
                links = [
                    Link(listing, place.fingerprint, hashes[-1])
                    for (place, hashes), listing in zip(chain[1:], self._listed(asset), strict=False)
                    if place
                ]
                write_chain(self.project.home, key, self._makers(asset), links)

    def forget(self, made: Place | None = None) -> None:
        """Cut the list off at an output that is about to be made, if it depends on that; or empty it."""
        assets = list(self._assets.values())
        for asset in (one for one in assets if one.earlier_drops and self._keeps_list(one)):
            if made is None:
                cut_chain(self.project.home, asset.key, 0)
            elif made.partition in self._numbers and any(
                one.key == made.asset.key for one in select(assets, f"+{asset.key}")
            ):
                cut_chain(self.project.home, asset.key, self._numbers[str(made.partition)])

    def _keeps_list(self, asset: JobAsset) -> bool:
        """A few drops are quickly located."""
        return len(self._drops[asset.family]) > MOST_HASHES and not self._adopted

    def _listed(self, asset: JobAsset) -> list[str]:
        """The fingerprint of each drop's listing."""
        listings = self._listing(asset.family)
        return [listings.get(drop, "").rpartition("/")[2] for drop in self._drops[asset.family]]

    def _makers(self, asset: JobAsset) -> str:
        """A hash of all that determines the outputs of a drop, apart from its listing and earlier drops."""
        if asset.partitioning == "none":
            return self._finished(asset.key, None)[1]
        inputs = [self._makers(self._assets[key]) for key in asset.inputs if key in self._assets]
        return digest([asset.code_version(self.project.recipe), asset.key in self.project.rebuild, inputs])

    def read_by(self, asset: JobAsset, partition: str | None) -> list[tuple[JobAsset, str | None]]:
        """The assets and partitions that an output is made from, except raw data, which no job makes."""
        made = [key for key in asset.inputs if key in self._assets]
        read = [(self._assets[key], one) for key in made for one in self._partitions(asset, partition, key)]
        earlier = self._before(asset, partition) if asset.earlier_drops else []
        return [*read, *((asset, drop) for drop in earlier)]

    def _before(self, asset: JobAsset, partition: str | None) -> list[str]:
        """The drops before an asset's partition."""
        return self._drops[asset.family][: self._numbers[str(partition)]]

    def _partitions(self, asset: JobAsset, partition: str | None, key: str) -> list[str | None]:
        return partitions_read(asset, partition, key, self._assets, self._drops)

    def _finished(self, key: str, partition: str | None) -> tuple[str, str]:
        """Folder and content hash of a finished output."""
        if (family := raw_family(key)) is not None:
            return self._finished_raw(family, str(partition))
        place = self.place(key, partition)
        if place.content is None:
            raise NotReadyError("is not finished", describe(key, partition), "Materialize it first")
        return place.folder, place.content

    def _finished_raw(self, family: Family, drop: str) -> tuple[str, str]:
        if drop not in self._raw:
            folder = self._listing(family).get(drop, "")
            manifest = self.project.find_manifest(folder) if folder else None
            if manifest is None:
                where = describe(raw_asset(family), drop)
                raise NotReadyError("has not been discovered", where, "Run the discovery again")
            self._raw[drop] = (folder, manifest.hash)
        return self._raw[drop]

    def _listing(self, family: Family) -> Mapping[str, str]:
        if family not in self._listings:
            self._listings[family] = self.project.find_listings(family)
        return self._listings[family]


def locate(project: Project, drops: Drops, key: str, partition: str | None = None) -> Place:
    """The place of one output, by its asset's key.

    Raises:
        UserError: the asset does not exist; suggests the nearest key.
        NotReadyError: an input is not finished.
    """
    keys = [asset.key for asset in job_assets(project.recipe)]
    if key not in keys:
        close = difflib.get_close_matches(key, keys, n=1)
        fix = f"Did you mean {close[0]!r}?" if close else f"Assets: {', '.join(keys)}"
        raise UserError(f"no asset {key!r}", fix=fix)
    return Locator(project, drops).place(key, partition)


def all_places(project: Project, drops: Drops) -> list[Place]:
    """The places of every output whose inputs are finished, inputs first."""
    locator = Locator(project, drops)
    assets = locator._assets.values()
    locator.read_ahead(assets)
    places = (
        locator.find(asset.key, partition)
        for asset in assets
        for partition in partition_keys(asset.partitioning, asset.levels, drops[asset.family])
    )
    return [place for place in places if place is not None]


def current_drops(instance: dg.DagsterInstance, namespace: Namespace = UNPREFIXED) -> Drops:
    """Return Dagster's drop partitions in order. They may include a vanished drop that a run still uses."""
    return {one: _in_order(instance.get_dynamic_partitions(namespace.drops(one))) for one in FAMILIES}


def find_drops(project: Project, instance: dg.DagsterInstance) -> Drops:
    """Return each family's drops in order, from the pinned listings or else from Dagster's partitions."""
    pinned = {family: _in_order(listing) for family, listing in (project.listings or {}).items() if listing}
    return {**current_drops(instance, project.namespace), **pinned}


def _in_order(drops: Iterable[str]) -> list[str]:
    """`t2i-9999` comes before `t2i-10000`."""
    return sorted(drops, key=lambda drop: (len(drop), drop))


def latest(
    instance: dg.DagsterInstance, key: dg.AssetKey, partition: str | None = None
) -> dg.AssetMaterialization | None:
    """The latest materialization of an asset, or of one of its partitions."""
    import dagster as dg

    partitions = None if partition is None else [partition]
    wanted = dg.AssetRecordsFilter(asset_key=key, asset_partitions=partitions)
    records = instance.fetch_materializations(wanted, limit=1).records
    return records[0].asset_materialization if records else None


def latest_by_partition(instance: dg.DagsterInstance, key: dg.AssetKey) -> Iterator[dg.AssetMaterialization]:
    """The latest materialization of each partition, in few queries; they are large, with their pictures."""
    import dagster as dg

    kind = dg.DagsterEventType.ASSET_MATERIALIZATION
    ids = list(instance.get_latest_storage_id_by_partition(key, kind).values())
    for start in range(0, len(ids), _AT_ONCE):
        wanted = dg.AssetRecordsFilter(asset_key=key, storage_ids=ids[start : start + _AT_ONCE])
        records = instance.fetch_materializations(wanted, limit=_AT_ONCE).records
        yield from filter(None, (record.asset_materialization for record in records))


def data_version(instance: dg.DagsterInstance, key: dg.AssetKey, partition: str | None = None) -> str | None:
    """The data version of the latest materialization, or None if there is none."""
    event = latest(instance, key, partition)
    return (event.tags or {}).get("dagster/data_version") if event else None


def data_versions(instance: dg.DagsterInstance, key: dg.AssetKey) -> dict[str, str]:
    """The same for every partition that has one, in one query."""
    import dagster as dg

    kind, tag = dg.DagsterEventType.ASSET_MATERIALIZATION, "dagster/data_version"
    found = instance.event_log_storage.get_latest_tags_by_partition(key, kind, [tag])
    return {partition: tags[tag] for partition, tags in found.items()}


def describe(key: str, partition: str | None) -> str:
    """An output as text: `t2i/filtered [t2i-0000]`."""
    return f"{key} [{partition}]" if partition else key
