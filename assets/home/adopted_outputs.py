"""Decide which *adopted* outputs a recipe uses. These are stored under names that no fingerprint gives.

A migration lists such outputs in `recipes/adopted.json`, and most homes have none. An adopted output stays in
use as long as its settings and data are unchanged, and those of all its upstream outputs too. Jobs can read
adopted models, tokens, packs and documents. They cannot read the other catalogues of curation, which are
therefore rebuilt when a job needs them. No check can read an adopted output.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress

from pydantic import BaseModel, ValidationError

from nextscale.assets.home.home_file import HomePath
from nextscale.assets.home.input_partitions import NotReadyError, partitions_read
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import SEPARATOR, Drops, level_of, partition_keys
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.fingerprints.baseline import AT_BASELINE
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.discovery.discover import raw_asset
from nextscale.jobs.ingest.sources.places import root_of_part
from nextscale.jobs.ingest.sources.settings import Source, Sources
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.jobs.recipe import Recipe

FILE = "recipes/adopted.json"
_FORMAT = 1

VERSION = "0.1.0"
"""The value that an adopted output has in place of its job's version, also in its stored origin."""

Key = tuple[str, str | None]
"""An asset key and a partition key, which together identify an output."""
Partitions = dict[str, list[str | None]]
"""The partitions that an output reads from each input, by the input's asset key."""


class AdoptedOutput(BaseModel, frozen=True, extra="forbid"):
    """A finished output, or a training that has begun."""

    asset: str
    partition: str | None
    folder: HomePath
    partitions: Partitions
    inputs: dict[str, list[HomePath]]


class AdoptedOutputs(BaseModel, frozen=True, extra="forbid"):
    """The adopted outputs of a home, with the data and the settings that they were built from."""

    format: int = _FORMAT
    sources: Sources
    files: dict[Family, dict[str, str]]
    """The result of `hash_files` for each drop, by family."""
    settings: dict[str, dict[str, str]]
    """The result of `hash_settings` for each asset, by its key."""
    outputs: list[AdoptedOutput]
    rebuilt: list[str] = []
    """The keys of the assets that the user has rebuilt, whose adopted outputs are never used again."""

    def has_settings_of(self, asset: JobAsset, recipe: Recipe) -> bool:
        """Return whether an asset was adopted with the settings that it has now, at all common levels."""
        then = self.settings.get(asset.key)
        return then is not None and all(
            then.get(level, now) == now for level, now in hash_settings(asset, recipe).items()
        )

    def select(
        self,
        recipe: Recipe,
        assets: Mapping[str, JobAsset],
        drops: Drops,
        rebuild: Collection[str],
        find_listings: Callable[[Family], Mapping[str, str]],
    ) -> dict[Key, AdoptedOutput]:
        """Return the outputs that a recipe can use, except those of the assets in `rebuild`.

        Args:
            find_listings: a function that returns the folder of each drop's current listing.
        """
        rebuilt, read = {*rebuild, *self.rebuilt}, list_read_partitions(assets, drops)
        outputs = {(one.asset, one.partition): one for one in self.outputs}
        hashes = {key: hash_settings(assets[key], recipe) for key in assets.keys() & self.settings.keys()}
        same = self._list_same_drops(recipe, find_listings)
        for (key, partition), parts in read.items():
            level = level_of(str(partition)) if assets[key].levels else ""
            if (
                (output := outputs.get((key, partition)))
                and output.partitions == parts
                and all((one, part) in same for one, some in parts.items() for part in some)
                and hashes[key][level] == self.settings[key][level]
                and not assets[key].list_faults(VERSION)
                and not (key in rebuilt and _is_readable(assets[key]))
            ):
                same.add((key, partition))
        used: dict[Key, AdoptedOutput] = {}
        needed: set[Key] = set()
        for (key, partition), parts in reversed(read.items()):
            is_replaced = key in rebuilt or ((key, partition) in needed and not _is_readable(assets[key]))
            if (key, partition) in same and not is_replaced:
                used[key, partition] = outputs[key, partition]
            else:
                needed.update((one, part) for one, some in parts.items() for part in some)
        return used

    def _list_same_drops(
        self, recipe: Recipe, find_listings: Callable[[Family], Mapping[str, str]]
    ) -> set[Key]:
        """Return the raw data key and name of each drop whose files were unchanged at the last discovery."""
        same: set[Key] = set()
        before = self.sources.given()
        for family, source in recipe.sources.given().items():
            if family in before and as_compared(source) == as_compared(before[family]):
                now = find_listings(family)
                for drop, files in self.files.get(family, {}).items():
                    if drop not in now or files == hash_files(now[drop], source):
                        same.add((raw_asset(family), drop))
        return same


def hash_settings(asset: JobAsset, recipe: Recipe) -> dict[str, str]:
    """Hash an asset's fingerprinted settings by resolution level, or by "" if it has no levels."""
    partitions: dict[str, str | None] = {level: f"{SEPARATOR}{level}" for level in asset.levels}
    return {
        level: digest([asset.earlier_drops, asset.compared_settings(recipe, partition)])[:16]
        for level, partition in (partitions or {"": None}).items()
    }


def hash_files(listing: str, source: Source) -> str:
    """Hash the name, size and version of each file in a drop's listing, whichever shard has the file."""
    files = {
        (root.name(file.uri), file.bytes, file.version)
        for shard in read_shards(listing)
        if (root := root_of_part(source, shard.part))
        for file in shard.files
    }
    return digest(sorted(files))[:16]


def list_read_partitions(assets: Mapping[str, JobAsset], drops: Drops) -> dict[Key, Partitions]:
    """Return the partitions that each output read in its first version, in dependency order."""
    found = {}
    for asset in assets.values():
        for part in partition_keys(asset.partitioning, asset.levels, drops[asset.family]):
            with suppress(NotReadyError):
                found[asset.key, part] = {
                    key: partitions_read(asset, part, key, assets, drops)
                    for key in asset.omit_added(dict.fromkeys(asset.inputs), "0")
                }
    return found


def read_adopted(home: str) -> AdoptedOutputs | None:
    """Read a home's adopted outputs, or return None if it has none.

    Raises:
        UserError: the file is damaged, or a newer release wrote it.
    """
    uri = storage.join(home, FILE)
    if (data := storage.find_bytes(uri)) is None:
        return None
    try:
        data = require_json_format(data, _FORMAT, "the list of adopted outputs", uri)
        return AdoptedOutputs.model_validate_json(data, context=AT_BASELINE.context)
    except ValidationError as error:
        raise UserError("the list of adopted outputs is damaged", uri, "Restore it from a copy") from error


def write_adopted(home: str, adopted: AdoptedOutputs) -> None:
    """Save a home's adopted outputs."""
    storage.publish_bytes(storage.join(home, FILE), adopted.model_dump_json().encode())


def retire_adopted(home: str, key: str) -> None:
    """Stop all later runs from using an asset's adopted outputs."""
    if (adopted := read_adopted(home)) and key not in adopted.rebuilt:
        write_adopted(home, adopted.model_copy(update={"rebuilt": sorted([*adopted.rebuilt, key])}))


def _is_readable(asset: JobAsset) -> bool:
    return bool(asset.tokens) or not asset.group.startswith("curation")
