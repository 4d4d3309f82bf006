"""This module builds the view of a finished output that its checks receive."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from nextscale.assets.checks import Context, Published
from nextscale.assets.home.locate import Locator, Place
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import FAMILIES, level_of, partition_keys
from nextscale.infra.outputs.manifest import Manifest


def build_checked_output(place: Place, manifest: Manifest, project: Project) -> Published:
    """Build the `Published` object through which checks read a finished output.

    Its context also gives access to the recipe, and to the asset's outputs for the other drops.
    """
    asset = place.asset
    context = Context(project.recipe, asset, partial(_all_drops, place, project))
    settings = asset.settings(project.recipe, place.partition)
    return Published(place.folder, manifest, place.inputs, settings, asset.records_from, context=context)


def _all_drops(place: Place, project: Project) -> Iterator[Published | None]:
    asset, given = place.asset, project.recipe.sources.given()
    listed = {family: project.find_listings(family) for family in given}
    drops = {
        family: sorted(listed.get(family, ()), key=lambda drop: (len(drop), drop)) for family in FAMILIES
    }
    levels = [level_of(place.partition)] if place.partition and asset.levels else []
    locator = Locator(project, drops, recall=True)
    for partition in reversed(partition_keys(asset.partitioning, levels, drops[asset.family])):
        other = locator.find(asset.key, partition)
        yield build_checked_output(other, other.manifest, project) if other and other.manifest else None
