"""Find the outputs of release 0.1.0 by recomputing their fingerprints, and list them as adopted outputs."""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial

from nextscale.assets.graph import job_assets
from nextscale.assets.home import adopted_outputs
from nextscale.assets.home.adopted_outputs import (
    AdoptedOutput,
    AdoptedOutputs,
    Key,
    hash_files,
    hash_settings,
)
from nextscale.assets.home.history.origins import record
from nextscale.assets.home.locate import locate_adopted
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import FAMILIES, Drops
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.manifest import digest, find_manifest, fingerprint
from nextscale.jobs.discovery.discover import raw_asset
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.migrate.first_settings import Values, settings_of, source_of, version_of
from nextscale.pipelines.migrate.stored_recipes import list_weights, locate_weights

LATER_STAGE, BEFORE_IT = "t2i/deduplicated", "t2i/balanced"
"""The stage that release 0.1.0 lacked, and the preceding stage whose output is used in its place."""


def adopt_first_outputs(home: str, values: Values, recipe: Recipe) -> None:
    """Write the list of adopted outputs, and the origin of each.

    Args:
        values: the values that release 0.1.0 stored as its recipe.
        recipe: the conversion of those values.
    """
    project = Project(recipe, home)
    values = values | {"forgotten": sorted(project.recipe.forgotten)}
    sources, assets = recipe.sources.given(), {one.key: one for one in job_assets(project.recipe)}
    listings = {family: _find_listings(home, values, family) for family in sources}
    adopted = AdoptedOutputs(
        sources=recipe.sources,
        files={
            family: {drop: hash_files(folder, sources[family]) for drop, folder in some.items()}
            for family, some in listings.items()
        },
        settings={key: hash_settings(asset, project.recipe) for key, asset in assets.items()},
        outputs=_find_outputs(project, values, listings),
        rebuilt=_read_rebuilt(home),
    )
    adopted_outputs.write_adopted(home, adopted)
    for output in adopted.outputs:
        if not (place := locate_adopted(project, assets[output.asset], output)).is_borrowed:
            record(project, place)


def _find_listings(home: str, values: Values, family: Family) -> dict[str, str]:
    area = storage.join(home, raw_asset(family))
    pointer = storage.join(area, "current", f"{digest(source_of(values, family))[:16]}.json")
    try:
        names = dict(json.loads(storage.find_bytes(pointer) or b"{}"))
        folders = {drop: storage.join(area, drop, name) for drop, name in sorted(names.items())}
    except (ValueError, TypeError, AttributeError) as error:
        raise UserError("the list of drops is damaged", pointer, "Restore it") from error
    return {drop: folder for drop, folder in folders.items() if find_manifest(folder)}


def _find_outputs(
    project: Project, values: Values, listings: dict[Family, dict[str, str]]
) -> list[AdoptedOutput]:
    home, assets = project.home, {one.key: one for one in job_assets(project.recipe)}
    locate = partial(locate_weights, home=home, later=list_weights(project.recipe))
    drops: Drops = {family: list(listings.get(family, ())) for family in FAMILIES}
    folders: dict[Key, str] = {
        (raw_asset(family), drop): folder
        for family, some in listings.items()
        for drop, folder in some.items()
    }
    outputs = []
    for (key, partition), parts in adopted_outputs.list_read_partitions(assets, drops).items():
        with suppress(KeyError):  # An input was never built, or the release had no such asset.
            inputs = {
                BEFORE_IT if one == LATER_STAGE else one: [folders[one, part] for part in some]
                for one, some in parts.items()
            }
            if key == LATER_STAGE:
                folder, inputs = inputs[BEFORE_IT][0], {}
            else:
                hashes = {one: list(map(_hash_content, some)) for one, some in inputs.items()}
                name = fingerprint(key, version_of(key), settings_of(values, key, partition, locate), hashes)
                folder = assets[key].folder(home, partition, name)
            if find_manifest(folder) or (assets[key].is_training and storage.is_there(folder)):
                folders[key, partition] = folder
                relative = {
                    one: [path.removeprefix(f"{home}/") for path in some] for one, some in inputs.items()
                }
                folder = folder.removeprefix(f"{home}/")
                outputs.append(
                    AdoptedOutput(
                        asset=key, partition=partition, folder=folder, partitions=parts, inputs=relative
                    )
                )
    return outputs


def _hash_content(folder: str) -> str:
    return manifest.hash if (manifest := find_manifest(folder)) else ""


def _read_rebuilt(home: str) -> list[str]:
    """Return the assets that the user has rebuilt with a release from 0.2.0 to 0.8.0."""
    uri = storage.join(home, "recipes/0.1.0-rebuilt.json")
    try:
        return [str(key) for key in json.loads(storage.find_bytes(uri) or b'{"assets": []}')["assets"]]
    except (ValueError, TypeError, KeyError) as error:
        fix = "Restore it, or remove it to use all outputs of 0.1.0 again"
        raise UserError("the list of rebuilt assets is damaged", uri, fix) from error
