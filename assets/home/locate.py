"""Where each output is or will be, given the recipe, the drops, and the manifests published so far.

An output's folder is named by a fingerprint of its settings and its inputs' manifests, so it is known
as soon as the inputs are finished. If older code made it from the same settings and inputs, that folder
is used.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import TYPE_CHECKING

from nextscale.assets._namespace import UNPREFIXED, Namespace
from nextscale.assets.graph import job_assets
from nextscale.assets.home import _first_release
from nextscale.assets.home._first_release.adoption import adopt
from nextscale.assets.home._inputs import NotReadyError as NotReadyError
from nextscale.assets.home._inputs import input_partitioning as input_partitioning
from nextscale.assets.home._inputs import partitions_read
from nextscale.assets.home._inputs import raw_family as raw_family
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import FAMILIES, Drops, partition_keys
from nextscale.infra import storage
from nextscale.infra.document import Family
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import Manifest, digest, find_manifest, fingerprint
from nextscale.jobs.sources.discover import raw_asset, raw_outputs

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

    def __init__(self, project: Project, drops: Drops) -> None:
        self.project = project
        self._drops = drops
        self._assets = {asset.key: asset for asset in job_assets(project.recipe)}
        self._places: dict[tuple[str, str | None], Place] = {}
        self._listings: dict[Family, dict[str, str]] = {}
        self._raw: dict[str, tuple[str, str]] = {}
        self._numbers = {drop: number for some in drops.values() for number, drop in enumerate(some)}
        self._chains: dict[str, list[tuple[Place | None, list[str]]]] = {}
        old = project.old_home
        self._adopted = adopt(old, project.recipe, self._assets, drops, project.rebuild) if old else {}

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

    def _locate(self, asset: JobAsset, partition: str | None) -> Place:
        find = self.project.find_manifest
        if old := self._adopted.get((asset.key, partition)):
            name = old.folder.rpartition("/")[2]
            return Place(asset, partition, old.folder, name, old.upstream, find, older=_first_release.VERSION)
        found: dict[str, list[tuple[str, str]]] = {}
        for key in asset.inputs:
            keys = self._partitions(asset, partition, key)
            if not keys:
                _, family = input_partitioning(key, self._assets)
                fix = f"Discover {raw_asset(family)}"
                raise NotReadyError("no data has been discovered yet", describe(asset.key, partition), fix)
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
        if not asset.earlier_versions or asset.key in self.project.rebuild or place.manifest:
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
        chain = self._chains.setdefault(asset.key, [(None, [])])
        while len(chain) <= count:
            drop, (_, hashes) = self._drops[asset.family][len(chain) - 1], chain[-1]
            _, content = self._finished(asset.key, drop)
            older = hashes if len(hashes) < MOST_HASHES else [digest(hashes)]
            chain.append((self.place(asset.key, drop), [*older, content]))
        return chain[count]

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
        if family not in self._listings:
            self._listings[family] = raw_outputs(self.project.recipe, self.project.home, family)
        if drop not in self._raw:
            folder = self._listings[family].get(drop, "")
            manifest = self.project.find_manifest(folder) if folder else None
            if manifest is None:
                where = describe(raw_asset(family), drop)
                raise NotReadyError("has not been discovered", where, "Run the discovery again")
            self._raw[drop] = (folder, manifest.hash)
        return self._raw[drop]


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
    places = (
        locator.find(asset.key, partition)
        for asset in job_assets(project.recipe)
        for partition in partition_keys(asset.partitioning, asset.levels, drops[asset.family])
    )
    return [place for place in places if place is not None]


def current_drops(instance: dg.DagsterInstance, namespace: Namespace = UNPREFIXED) -> Drops:
    """The drops of every family's last discovery, in order."""
    return {one: _in_order(instance.get_dynamic_partitions(namespace.drops(one))) for one in FAMILIES}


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
