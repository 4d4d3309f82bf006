"""This module computes the folder of each output from the recipe, the drops and the existing manifests.

An output's folder is named by a fingerprint of its settings and its inputs' manifests, so the folder is known
as soon as the inputs are finished. If an older version of the job has built the output from the same settings
and inputs, that folder is used instead, unless that version gave wrong results. A frozen tokenizer keeps its
folder when its data changes.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import takewhile
from typing import TYPE_CHECKING, Any

from nextscale.assets.graph import job_assets
from nextscale.assets.home import adopted_outputs
from nextscale.assets.home.drop_chains import ChainLink, cut_chain, read_chain, write_chain
from nextscale.assets.home.frozen_outputs import FrozenOutput, compute_freeze_key, read_frozen, write_frozen
from nextscale.assets.home.input_partitions import NotReadyError as NotReadyError
from nextscale.assets.home.input_partitions import input_partitioning as input_partitioning
from nextscale.assets.home.input_partitions import partitions_read
from nextscale.assets.home.input_partitions import raw_family as raw_family
from nextscale.assets.home.project import Project
from nextscale.assets.home.stored_faults import has_stored_fault
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.namespace import UNPREFIXED, Namespace
from nextscale.assets.partitions import FAMILIES, Drops, partition_keys
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.manifest import Manifest, digest, find_manifest, fingerprint
from nextscale.infra.outputs.splits import REASONS, TEST
from nextscale.jobs.discovery.discover import is_left_out, raw_asset

if TYPE_CHECKING:
    import dagster as dg

_EVENTS_PER_QUERY = 32

MOST_HASHES = 64
"""The maximum number of hashes of earlier drops in a fingerprint.

With more drops, the oldest hashes are combined into one, so the fingerprint still covers them all.
"""


@dataclass(frozen=True)
class Place:
    """The location of an asset's output, which may be unfinished: its folder and its input folders."""

    asset: JobAsset
    partition: str | None
    folder: str
    fingerprint: str
    upstream: dict[str, list[str]]
    """The input folders from other assets, by asset key."""
    find: Callable[[str], Manifest | None] = field(default=find_manifest, repr=False, compare=False)
    previous: Place | None = field(default=None, repr=False, compare=False)
    """The asset's output for the preceding drop, if the asset reads its own outputs for earlier drops."""
    older: str | None = None
    """The older job version that built or began this output, or None if the current version applies."""
    freeze_key: str | None = field(default=None, compare=False)
    """The key under which `freeze` records this output, or None if the output cannot be frozen."""
    is_frozen: bool = field(default=False, compare=False)
    """Whether the output stays in use when its data changes. `upstream` may then name stale outputs."""

    def freeze(self, home: str) -> None:
        """Keep this finished output in use when the source's files change, if its asset `freezes`."""
        if self.freeze_key and not self.is_frozen:
            inputs = {
                key: [one.removeprefix(f"{home}/") for one in some] for key, some in self.upstream.items()
            }
            output = FrozenOutput(fingerprint=self.fingerprint, version=self.version, inputs=inputs)
            write_frozen(home, self.freeze_key, output)

    @property
    def version(self) -> str:
        """The version of the job that built this output, or that will build it."""
        return self.older or self.asset.version

    @property
    def is_outdated(self) -> bool:
        """Whether the job has had a fix since this output, apart from faults that the output is free of."""
        if self.older is None or self.is_adopted:
            return self.is_adopted
        return len(self.asset.list_searched_faults(self.older)) < int(self.asset.version) - int(self.older)

    @property
    def is_adopted(self) -> bool:
        """Whether the output is adopted (see `adopted_outputs.py`), so that no check can read it."""
        return self.older == adopted_outputs.VERSION

    @property
    def is_borrowed(self) -> bool:
        """Whether the folder is an input's, which stands in for a stage that the adopted outputs lack.

        Code that lists or records folders must skip such an output, or one folder would have two assets.
        """
        return self.is_adopted and f"/{self.asset.area}/" not in self.folder

    @property
    def inputs(self) -> dict[str, list[str]]:
        """All input folders by asset key, including the asset's own outputs for earlier drops.

        The result is not cached, because each drop would then hold a list of all earlier drops.
        """
        earlier, place = [], self.previous
        while place is not None:
            earlier.append(place.folder)
            place = place.previous
        return self.upstream | ({self.asset.key: earlier[::-1]} if self.asset.earlier_drops else {})

    @cached_property
    def manifest(self) -> Manifest | None:
        """The output's manifest, or None if the output is not finished. It is read only once."""
        return self.find(self.folder)

    @cached_property
    def content(self) -> str | None:
        """The hash of the output's content, or None if the output is not finished.

        It is cached, because all later drops need it.
        """
        return self.manifest.hash if self.manifest else None


def locate_adopted(project: Project, asset: JobAsset, output: adopted_outputs.AdoptedOutput) -> Place:
    """Return the location of an adopted output."""
    folder, name = storage.join(project.home, output.folder), output.folder.rpartition("/")[2]
    inputs = {key: [storage.join(project.home, one) for one in some] for key, some in output.inputs.items()}
    return Place(
        asset, output.partition, folder, name, inputs, project.find_manifest, older=adopted_outputs.VERSION
    )


class Locator:
    """A cache that computes the output locations (`Place`) of a recipe for one state of the home.

    Create a new locator after an output has been finished.
    """

    def __init__(self, project: Project, drops: Drops, *, recall: bool = False) -> None:
        """Create a locator for the given drops.

        Args:
            recall: whether to take the outputs of earlier drops from the home's cache (`drop_chains.py`)
                instead of computing their locations.
        """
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
        revised = {key for key, asset in self._assets.items() if asset.get_code_revision(project.recipe)}
        adopted, rebuild = project.adopted, project.rebuild | revised
        self._adopted = (
            adopted.select(project.recipe, self._assets, drops, rebuild, self._listing) if adopted else {}
        )

    def place(self, key: str, partition: str | None = None) -> Place:
        """Return the location of the output for an asset key and a partition.

        Raises:
            NotReadyError: an input is not finished. The error names that input.
        """
        if (key, partition) not in self._places:
            self._places[key, partition] = self._locate(self._assets[key], partition)
        return self._places[key, partition]

    def find(self, key: str, partition: str | None) -> Place | None:
        """Return the location of an asset's output for a partition, or None if an input is not finished."""
        try:
            return self.place(key, partition)
        except NotReadyError:
            return None

    def read_ahead(self, assets: Iterable[JobAsset]) -> None:
        """Prefetch the manifests of the assets and their inputs concurrently, if the home is remote."""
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
                    self._require_finished(key, partition)
                else:
                    self.project.find_manifest(self.place(key, partition).folder)

        if asset:
            with suppress(NotReadyError):
                for one in asset.inputs:
                    read_by_any = (its for own in new for its in self._partitions(asset, own, one))
                    self._read_ahead(one, list(dict.fromkeys(read_by_any)))
        # The first partition is read alone, because it also loads the inputs that all partitions share.
        read(new[0])
        # Each drop's folder depends on the previous drop's output, so they must be read in order.
        if asset and asset.earlier_drops:
            for partition in new[1:]:
                read(partition)
        else:
            storage._concurrently(read, new[1:], self.project.home)

    def _locate(self, asset: JobAsset, partition: str | None) -> Place:
        if adopted := self._adopted.get((asset.key, partition)):
            return locate_adopted(self.project, asset, adopted)
        if not asset.freezes:
            return self._locate_by_inputs(asset, partition)
        models = (key for key in asset.inputs if self._assets[key].area.startswith("checkpoints/"))
        weights = {key: self._require_finished(key, None)[1] for key in models}
        key = compute_freeze_key(asset, list(self._assets.values()), self.project.recipe, weights)
        place = self._find_frozen(asset, key) or self._locate_by_inputs(asset, partition)
        return replace(place, freeze_key=key)

    def _find_frozen(self, asset: JobAsset, freeze_key: str) -> Place | None:
        """Return the location of an asset's frozen output, unless it was removed or is to be rebuilt."""
        home, find = self.project.home, self.project.find_manifest
        if asset.key in self.project.rebuild or (frozen := read_frozen(home, freeze_key)) is None:
            return None
        if asset.list_faults(frozen.version) or not find(
            folder := asset.folder(home, None, frozen.fingerprint)
        ):
            return None
        inputs = {key: [storage.join(home, one) for one in some] for key, some in frozen.inputs.items()}
        older = None if frozen.version == asset.version else frozen.version
        return Place(asset, None, folder, frozen.fingerprint, inputs, find, older=older, is_frozen=True)

    def _locate_by_inputs(self, asset: JobAsset, partition: str | None) -> Place:
        """Return the location of the output that an asset's current inputs and settings give."""
        find = self.project.find_manifest
        found: dict[str, list[tuple[str, str]]] = {}
        for key in asset.inputs:
            keys = self._partitions(asset, partition, key)
            family = input_partitioning(key, self._assets)[1]
            if not keys and not is_left_out(self.project.recipe, self.project.home, family):
                fix = f"Discover {raw_asset(family)}"
                raise NotReadyError("no data has been discovered yet", describe(asset.key, partition), fix)
            if len(keys) > 1:
                self._read_ahead(key, keys)
            found[key] = [self._require_finished(key, one) for one in keys]
        hashes = {key: [content for _, content in pairs] for key, pairs in found.items()}
        for key in asset.tests_from:
            hashes[key] = [content for folder, content in found[key] if _has_test_records(find(folder))]
        if not any(hashes[key] for key in asset.tests_from):
            found = {key: pairs for key, pairs in found.items() if key not in asset.tests_from}
        hashes = {key: some for key, some in hashes.items() if some or key not in asset.tests_from}
        recipe = self.project.recipe
        previous = None
        if asset.earlier_drops:
            previous, hashes[asset.key] = self._earlier_drop_outputs(asset, self._numbers[str(partition)])
        name = asset.fingerprint(recipe, partition, hashes)
        folder = asset.folder(self.project.home, partition, name)
        inputs = {key: [place for place, _ in pairs] for key, pairs in found.items()}
        place = Place(asset, partition, folder, name, inputs, find, previous)
        if asset.corrects_drops:
            return self._locate_corrected(place, hashes)
        if not asset.earlier_versions or asset.key in self.project.rebuild:
            return place
        if place.manifest:
            return place
        # Return a copy that has not cached the missing manifest, because the caller may be about to build the
        # output.
        return replace(self._find_older_output(place, asset.compared_settings(recipe, partition), hashes))

    def _locate_corrected(self, by_family: Place, hashes: dict[str, list[str]]) -> Place:
        """Return the location of a corrected drop, whose fingerprint covers only the drop's own corrections.

        Args:
            by_family: the location by all of the family's corrections. An output that is stored there
                stays in use.
        """
        asset, drop, project = by_family.asset, str(by_family.partition), self.project

        def locate_with(settings: dict[str, Any], hashes: dict[str, list[str]]) -> Place:
            name = fingerprint(asset.key, asset.version, settings, hashes)
            place = replace(by_family, folder=asset.folder(project.home, drop, name), fingerprint=name)
            if not asset.earlier_versions or asset.key in project.rebuild or place.find(place.folder):
                return place
            return replace(self._find_older_output(place, settings, hashes))

        settings = asset.compared_settings(project.recipe, drop)
        if project.find_manifest((place := locate_with(settings, hashes)).folder):
            return place
        own = project.drop_corrections.find_hash(asset, drop, by_family.fingerprint, by_family.upstream)
        if own is None:  # The other inputs serve only to follow, restore and label corrected records.
            hashes = {key: some for key, some in hashes.items() if self._assets[key].tokens}
        return locate_with(settings | {"corrections": own}, hashes)

    def _find_older_output(
        self, today: Place, settings: dict[str, Any], hashes: dict[str, list[str]]
    ) -> Place:
        """Return the location of a reusable output of an earlier job version, or else `today`.

        The newest finished output is preferred. An unfinished output is continued only if its job is costly,
        and the current version has not begun.
        """
        asset, partition, recipe = today.asset, today.partition, self.project.recipe
        area = asset.folder(self.project.home, partition, "")
        if not (there := storage.list_folders(area)):
            return today
        names = {
            one: fingerprint(asset.key, one, asset.omit_added(settings, one), asset.omit_added(hashes, one))
            for one in asset.earlier_versions
        }
        older = [
            replace(today, folder=storage.join(area, name), fingerprint=name, older=version)
            for version, name in names.items()
            if name in there
        ]
        older = [place for place in older if not self._is_wrong(place)]
        if finished := next((place for place in older if place.manifest), None):
            return finished
        is_continued = older and today.fingerprint not in there and asset.is_costly(recipe, partition)
        return older[0] if is_continued else today

    def _is_wrong(self, place: Place) -> bool:
        """Return whether an older version's output has a fault, because of which it must not be used."""
        asset, manifest = place.asset, place.manifest
        if asset.list_faults(place.version, manifest):
            return True
        return manifest is not None and any(
            has_stored_fault(self.project.home, place.folder, manifest, place.upstream, note)
            for note in asset.list_searched_faults(place.version)
        )

    def _earlier_drop_outputs(self, asset: JobAsset, count: int) -> tuple[Place | None, list[str]]:
        """Return the location of an asset's output for the last of its first `count` drops, or None for 0.

        Also return a list of content hashes that covers the outputs of all `count` drops.
        """
        drops = self._drops[asset.family]
        if asset.key not in self._chains:
            self._chains[asset.key] = [(None, [])]
            for number, link in enumerate(self._read_cached_links(asset)):
                folder = asset.folder(self.project.home, drops[number], link.fingerprint)
                previous, _ = self._chains[asset.key][-1]
                self._extend(
                    Place(asset, drops[number], folder, link.fingerprint, {}, previous=previous), link.content
                )
            self._read_ahead(asset.key, drops[len(self._chains[asset.key]) - 1 : count])
        chain = self._chains[asset.key]
        while len(chain) <= count:
            _, content = self._require_finished(asset.key, drop := drops[len(chain) - 1])
            self._extend(self.place(asset.key, drop), content)
        return chain[count]

    def _extend(self, place: Place, content: str) -> None:
        """Append a drop's output to the in-memory list of its asset's outputs, which is in drop order.

        The entry also has content hashes that cover the outputs of all drops so far.
        """
        chain = self._chains[place.asset.key]
        _, hashes = chain[-1]
        older = hashes if len(hashes) < MOST_HASHES else [digest(hashes)]
        chain.append((place, [*older, content]))

    def _read_cached_links(self, asset: JobAsset) -> list[ChainLink]:
        """Read the fingerprints and content hashes of an asset's per-drop outputs from the home's cache.

        The list ends before the first drop whose source files have changed.
        """
        if not self._recall or not self._uses_cache(asset):
            return []
        listed = zip(
            read_chain(self.project.home, asset.key, self._hash_makers(asset)),
            self._listing_fingerprints(asset),
            strict=False,
        )
        links = [link for link, _ in takewhile(lambda pair: pair[0].listing == pair[1], listed)]
        self._recalled[asset.key] = len(links)
        return links

    def remember(self) -> None:
        """Save the per-drop output locations computed so far in the home's cache.

        Later locators that are created with `recall=True` read them instead of computing them again.
        """
        self.project.drop_corrections.save()
        for key, chain in self._chains.items():
            if self._uses_cache(asset := self._assets[key]) and len(chain) - 1 > self._recalled.get(key, 0):
                links = [
                    ChainLink(listing, place.fingerprint, hashes[-1])
                    for (place, hashes), listing in zip(
                        chain[1:], self._listing_fingerprints(asset), strict=False
                    )
                    if place
                ]
                write_chain(self.project.home, key, self._hash_makers(asset), links)

    def forget(self, made: Place | None = None) -> None:
        """Invalidate the home's cached locations of per-drop outputs.

        Args:
            made: an output that is about to be built. The lists that depend on it are truncated at its drop.
                If it is None, all lists are emptied.
        """
        assets = list(self._assets.values())
        for asset in (one for one in assets if one.earlier_drops and self._uses_cache(one)):
            if made is None:
                cut_chain(self.project.home, asset.key, 0)
            elif made.partition in self._numbers and any(
                one.key == made.asset.key for one in select(assets, f"+{asset.key}")
            ):
                cut_chain(self.project.home, asset.key, self._numbers[str(made.partition)])

    def _uses_cache(self, asset: JobAsset) -> bool:
        """Return whether an asset's output locations are cached in the home. A few drops need no cache."""
        return len(self._drops[asset.family]) > MOST_HASHES and not self._adopted

    def _listing_fingerprints(self, asset: JobAsset) -> list[str]:
        """Return the fingerprint of the listing of each drop in an asset's family."""
        listings = self._listing(asset.family)
        return [listings.get(drop, "").rpartition("/")[2] for drop in self._drops[asset.family]]

    def _hash_makers(self, asset: JobAsset) -> str:
        """Return a hash of the settings, code and weights that determine an asset's output for any drop.

        The hash does not cover the drop's listing or the earlier drops.
        """
        if asset.partitioning == "none":
            return self._require_finished(asset.key, None)[1]
        inputs = [self._hash_makers(self._assets[key]) for key in asset.inputs if key in self._assets]
        return digest([asset.code_version(self.project.recipe), asset.key in self.project.rebuild, inputs])

    def read_by(self, asset: JobAsset, partition: str | None) -> list[tuple[JobAsset, str | None]]:
        """Return the asset and partition of each input of an output, except raw data, which no job builds."""
        made = [key for key in asset.inputs if key in self._assets]
        read = [(self._assets[key], one) for key in made for one in self._partitions(asset, partition, key)]
        earlier = self._drops_before(asset, partition) if asset.earlier_drops else []
        return [*read, *((asset, drop) for drop in earlier)]

    def _drops_before(self, asset: JobAsset, partition: str | None) -> list[str]:
        """Return the drops of the asset's family that come before `partition`."""
        return self._drops[asset.family][: self._numbers[str(partition)]]

    def _partitions(self, asset: JobAsset, partition: str | None, key: str) -> list[str | None]:
        return partitions_read(asset, partition, key, self._assets, self._drops)

    def _require_finished(self, key: str, partition: str | None) -> tuple[str, str]:
        """Return the folder and content hash of a finished output, or raise `NotReadyError`."""
        if (family := raw_family(key)) is not None:
            return self._require_listing(family, str(partition))
        place = self.place(key, partition)
        if place.content is None:
            raise NotReadyError("is not finished", describe(key, partition), "Materialize it first")
        return place.folder, place.content

    def _require_listing(self, family: Family, drop: str) -> tuple[str, str]:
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


def _has_test_records(manifest: Manifest | None) -> bool:
    return manifest is not None and REASONS[TEST] in manifest.counts.rejected


def locate(project: Project, drops: Drops, key: str, partition: str | None = None) -> Place:
    """Return the location of the output for an asset key and a partition.

    Raises:
        UserError: the asset does not exist. The message suggests the most similar key.
        NotReadyError: an input is not finished.
    """
    keys = [asset.key for asset in job_assets(project.recipe)]
    if key not in keys:
        close = difflib.get_close_matches(key, keys, n=1)
        fix = f"Did you mean {close[0]!r}?" if close else f"Assets: {', '.join(keys)}"
        raise UserError(f"no asset {key!r}", fix=fix)
    return Locator(project, drops).place(key, partition)


def all_places(project: Project, drops: Drops) -> list[Place]:
    """Return the locations of all of a recipe's outputs whose inputs are finished, in dependency order."""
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
    """Return each family's ordered drops from Dagster's dynamic partitions.

    They may include a drop that has vanished from the source, if a run still uses it.
    """
    return {one: _sort_drops(instance.get_dynamic_partitions(namespace.drops(one))) for one in FAMILIES}


def find_drops(project: Project, instance: dg.DagsterInstance) -> Drops:
    """Return each family's drops in order, from the pinned listings or else from Dagster's partitions."""
    pinned = {family: _sort_drops(listing) for family, listing in (project.listings or {}).items() if listing}
    return {**current_drops(instance, project.namespace), **pinned}


def _sort_drops(drops: Iterable[str]) -> list[str]:
    """Sort drop names by their number, so that `t2i-9999` comes before `t2i-10000`."""
    return sorted(drops, key=lambda drop: (len(drop), drop))


def latest(
    instance: dg.DagsterInstance, key: dg.AssetKey, partition: str | None = None
) -> dg.AssetMaterialization | None:
    """Return Dagster's latest materialisation of an asset or of one partition, or None if there is none."""
    return next(iterate_materializations(instance, key, partition), None)


def iterate_materializations(
    instance: dg.DagsterInstance, key: dg.AssetKey, partition: str | None
) -> Iterator[dg.AssetMaterialization]:
    """Yield the materialisations of an asset or of one partition, newest first, with one query for each."""
    import dagster as dg

    partitions = None if partition is None else [partition]
    wanted, cursor = dg.AssetRecordsFilter(asset_key=key, asset_partitions=partitions), None
    while (page := instance.fetch_materializations(wanted, limit=1, cursor=cursor)).records:
        yield from filter(None, [page.records[0].asset_materialization])
        cursor = page.cursor


def latest_by_partition(instance: dg.DagsterInstance, key: dg.AssetKey) -> Iterator[dg.AssetMaterialization]:
    """Yield Dagster's latest materialisation of each partition of an asset.

    The events are fetched in small batches, because their embedded images make them large.
    """
    import dagster as dg

    kind = dg.DagsterEventType.ASSET_MATERIALIZATION
    ids = list(instance.get_latest_storage_id_by_partition(key, kind).values())
    for start in range(0, len(ids), _EVENTS_PER_QUERY):
        wanted = dg.AssetRecordsFilter(asset_key=key, storage_ids=ids[start : start + _EVENTS_PER_QUERY])
        records = instance.fetch_materializations(wanted, limit=_EVENTS_PER_QUERY).records
        yield from filter(None, (record.asset_materialization for record in records))


def data_version(instance: dg.DagsterInstance, key: dg.AssetKey, partition: str | None = None) -> str | None:
    """Return the data version (content hash) of an asset's latest materialisation, or None if it has none."""
    event = latest(instance, key, partition)
    return (event.tags or {}).get("dagster/data_version") if event else None


def data_versions(instance: dg.DagsterInstance, key: dg.AssetKey) -> dict[str, str]:
    """Return the latest data version (content hash) of each materialised partition, using one query."""
    import dagster as dg

    kind, tag = dg.DagsterEventType.ASSET_MATERIALIZATION, "dagster/data_version"
    found = instance.event_log_storage.get_latest_tags_by_partition(key, kind, [tag])
    return {partition: tags[tag] for partition, tags in found.items()}


def describe(key: str, partition: str | None) -> str:
    """Format an asset key and its partition for messages, as in `t2i/filtered [t2i-0000]`."""
    return f"{key} [{partition}]" if partition else key
