"""This module decides which outputs of release 0.1.0 are adopted, that is, reused for the current assets.

An output is adopted as long as its settings and data are unchanged, and those of all its upstream outputs
too. The current jobs can read the release's models, tokens, packs and curated documents. They cannot read its
intermediate curation catalogues, so those are rebuilt when a job needs them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress

from nextscale.assets.compat.first_release.fingerprints import Key, OldHome, OldOutput
from nextscale.assets.home.input_partitions import NotReadyError, partitions_read
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops, partition_keys
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.ingest.sources.discover import raw_asset
from nextscale.jobs.ingest.sources.places import root_of_part
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import read_shards

_REBUILT = "recipes/0.1.0-rebuilt.json"
"""The path in the home of the list of assets whose 0.1.0 outputs the user has asked to rebuild."""


def adopt(
    old: OldHome,
    recipe: Recipe,
    assets: Mapping[str, JobAsset],
    drops: Drops,
    rebuild: Collection[str],
    find_listings: Callable[[Family], Mapping[str, str]],
) -> dict[Key, OldOutput]:
    """Return the outputs of release 0.1.0 that a recipe can reuse, by asset key and partition.

    The assets in `rebuild`, and the assets that were rebuilt earlier, are left out.
    """
    rebuilt = {*rebuild, *read_rebuilt(old.home)}
    read = _inputs(assets, drops)
    same = _same_listings(old, recipe, find_listings)
    for (key, partition), parts in read.items():
        output, asset = old.outputs.get((key, partition)), assets[key]
        if (
            output
            and output.partitions == parts
            and all((one, part) in same for one, some in parts.items() for part in some)
            and _has_same_settings(old, recipe, asset, partition)
            and not (key in rebuilt and _is_readable(asset))
        ):
            same.add((key, partition))
    adopted: dict[Key, OldOutput] = {}
    needed: set[Key] = set()
    for (key, partition), parts in reversed(read.items()):
        is_replaced = key in rebuilt or ((key, partition) in needed and not _is_readable(assets[key]))
        if (key, partition) in same and not is_replaced:
            adopted[key, partition] = old.outputs[key, partition]
        else:
            needed.update((one, part) for one, some in parts.items() for part in some)
    return adopted


def mark_rebuilt(home: str, key: str) -> None:
    """Record in the home that an asset was rebuilt, so that its 0.1.0 outputs are never used again."""
    text = json.dumps({"format": 1, "assets": sorted({key, *read_rebuilt(home)})})
    storage.publish_bytes(storage.join(home, _REBUILT), text.encode())


def read_rebuilt(home: str) -> list[str]:
    """Return the keys of the assets whose 0.1.0 outputs must no longer be used, because they were rebuilt."""
    uri = storage.join(home, _REBUILT)
    data = storage.find_bytes(uri) or b'{"assets": []}'
    require_json_format(data, 1, "the list of rebuilt assets", uri)
    try:
        return list(json.loads(data)["assets"])
    except (ValueError, TypeError, KeyError) as error:
        fix = "Restore it, or remove it to use all outputs of 0.1.0 again"
        raise UserError("the list of rebuilt assets is damaged", uri, fix) from error


def _inputs(assets: Mapping[str, JobAsset], drops: Drops) -> dict[Key, dict[str, list[str | None]]]:
    """Return the partitions that each output reads from each of its inputs, in dependency order."""
    found = {}
    for asset in assets.values():
        for part in partition_keys(asset.partitioning, asset.levels, drops[asset.family]):
            with suppress(NotReadyError):
                found[asset.key, part] = {
                    key: partitions_read(asset, part, key, assets, drops) for key in asset.inputs
                }
    return found


def _is_readable(asset: JobAsset) -> bool:
    """Return whether the current jobs can read the files that release 0.1.0 wrote for an asset."""
    return bool(asset.tokens) or not asset.group.startswith("curation")


def _has_same_settings(old: OldHome, recipe: Recipe, asset: JobAsset, partition: str | None) -> bool:
    if recipe == old.stored_recipe:
        return True  # An identical recipe matches, wherever its relative paths now lead.
    was = old.assets[asset.key]
    before = was.earlier_drops, was.compared_settings(old.recipe, partition)
    return before == (asset.earlier_drops, asset.compared_settings(recipe, partition))


def _same_listings(
    old: OldHome, recipe: Recipe, find_listings: Callable[[Family], Mapping[str, str]]
) -> set[Key]:
    """Return the raw data keys and drops whose files are unchanged since 0.1.0, as of the last discovery."""
    same: set[Key] = set()
    before, sources = old.recipe.sources.given(), recipe.sources.given()
    for family in sources.keys() & before.keys():
        if as_compared(sources[family]) != as_compared(before[family]):
            continue
        today = find_listings(family)
        for drop in old.drops[family]:
            key = raw_asset(family), drop
            then = old.listings[key].folder
            if drop not in today or _files(then, before[family]) == _files(today[drop], sources[family]):
                same.add(key)
    return same


def _files(listing: str, source: Source) -> set[tuple[str, int, str]]:
    """Return the name, size and version of each file in a drop's listing.

    Release 0.1.0 listed files by location, so locations are converted to names relative to the source.
    """
    return {
        (root.name(file.uri), file.bytes, file.version)
        for shard in read_shards(listing)
        if (root := root_of_part(source, shard.part))
        for file in shard.files
    }
