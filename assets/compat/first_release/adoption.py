"""Which outputs of release 0.1.0 stand for today's assets.

One does as long as its settings and data, and those of everything before it, are what they were. Today's jobs
read the release's models, tokens, packs and curated documents, but not its catalogues from the middle of
curation: those are made again when something needs them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress

from nextscale.assets.compat.first_release.fingerprints import Key, OldHome, OldOutput
from nextscale.assets.home.input_partitions import NotReadyError, partitions_read
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops, partition_keys
from nextscale.infra import storage
from nextscale.infra.document import Family
from nextscale.infra.errors import UserError
from nextscale.infra.formats import require_json_format
from nextscale.jobs.fingerprints.places import as_compared
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.sources.discover import raw_asset
from nextscale.jobs.sources.places import root_of_part
from nextscale.jobs.sources.settings import Source
from nextscale.jobs.sources.shards import read_shards

_REBUILT = "recipes/0.1.0-rebuilt.json"
"""The assets that a user has asked to rebuild."""


def adopt(
    old: OldHome,
    recipe: Recipe,
    assets: Mapping[str, JobAsset],
    drops: Drops,
    rebuild: Collection[str],
    find_listings: Callable[[Family], Mapping[str, str]],
) -> dict[Key, OldOutput]:
    """The old outputs that stand for those of a recipe's assets, apart from the assets in `rebuild`."""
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
    """Adopt no output of an asset from now on."""
    text = json.dumps({"format": 1, "assets": sorted({key, *read_rebuilt(home)})})
    storage.publish_bytes(storage.join(home, _REBUILT), text.encode())


def read_rebuilt(home: str) -> list[str]:
    """The keys of the assets that were marked."""
    uri = storage.join(home, _REBUILT)
    data = storage.find_bytes(uri) or b'{"assets": []}'
    require_json_format(data, 1, "the list of rebuilt assets", uri)
    try:
        return list(json.loads(data)["assets"])
    except (ValueError, TypeError, KeyError) as error:
        fix = "Restore it, or remove it to use all outputs of 0.1.0 again"
        raise UserError("the list of rebuilt assets is damaged", uri, fix) from error


def _inputs(assets: Mapping[str, JobAsset], drops: Drops) -> dict[Key, dict[str, list[str | None]]]:
    """The partitions that each output reads of each input; inputs first."""
    found = {}
    for asset in assets.values():
        for part in partition_keys(asset.partitioning, asset.levels, drops[asset.family]):
            with suppress(NotReadyError):
                found[asset.key, part] = {
                    key: partitions_read(asset, part, key, assets, drops) for key in asset.inputs
                }
    return found


def _is_readable(asset: JobAsset) -> bool:
    return bool(asset.tokens) or not asset.group.startswith("curation")


def _has_same_settings(old: OldHome, recipe: Recipe, asset: JobAsset, partition: str | None) -> bool:
    if recipe == old.stored_recipe:
        return True  # wherever its relative paths lead from here
    was = old.assets[asset.key]
    before = was.earlier_drops, was.compared_settings(old.recipe, partition)
    return before == (asset.earlier_drops, asset.compared_settings(recipe, partition))


def _same_listings(
    old: OldHome, recipe: Recipe, find_listings: Callable[[Family], Mapping[str, str]]
) -> set[Key]:
    """The drops whose files have not changed, as far as the last discovery knows."""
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
    """Name, size and version of a drop's files. The release listed them by location, today's by name."""
    return {
        (root.name(file.uri), file.bytes, file.version)
        for shard in read_shards(listing)
        if (root := root_of_part(source, shard.part))
        for file in shard.files
    }
