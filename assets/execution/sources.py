"""This module declares the raw data assets, and keeps Dagster's partitions in step with the sources' drops.

The files of a source are only listed, and never modified.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from pathlib import Path
from typing import Any

import dagster as dg

from nextscale.assets.execution.metadata import output_metadata, page_description
from nextscale.assets.graph import job_assets
from nextscale.assets.home.dagster_records import drops_of_home
from nextscale.assets.home.locate import Locator, current_drops, latest, latest_by_partition
from nextscale.assets.home.pinned_listings import pin_listings_once
from nextscale.assets.home.project import Project
from nextscale.assets.namespace import UNPREFIXED, Namespace
from nextscale.assets.partitions import FAMILIES, SEPARATOR, Drops, partitions_of
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.system.alive import in_turn
from nextscale.jobs.curate.scores.settings import score_key
from nextscale.jobs.discovery.discover import (
    discover,
    inventory_of,
    list_metadata_scores,
    raw_asset,
    raw_outputs,
)
from nextscale.jobs.recipe import Recipe

_PARTITIONS_PER_CALL = 10_000
"""The maximum number of partitions that are added to Dagster in one call.

Dagster adds them in one SQL statement, in which SQLite may allow only 32,766 values.
"""

_FILES = "files of the source"


def raw_assets(
    recipe: Recipe, namespace: Namespace = UNPREFIXED, has_pages: bool = True
) -> list[dg.AssetSpec]:
    """Return a Dagster asset spec for the raw data of each source in a recipe, partitioned by drop."""
    specs = []
    for family in recipe.sources.given():
        contents = SOURCE_SPECS[family].description
        words = f"{contents}: a listing of the raw source, split into drops. No data is copied."
        specs.append(
            dg.AssetSpec(
                namespace.key(raw_asset(family)),
                group_name=namespace.name("sources"),
                partitions_def=partitions_of("drop", family, (), namespace),
                description=page_description(raw_asset(family), words) if has_pages else words,
                kinds={"source"},
            )
        )
    return specs


def report_drops(
    project: Project, instance: dg.DagsterInstance, families: Collection[Family] | None = None
) -> Drops:
    """List the sources' files, and report the new, changed and removed drops to Dagster.

    Args:
        families: the families whose sources are listed, or None for all.

    Returns:
        The drops of all families.

    Raises:
        UserError: a source has nothing to read, or cannot be reached.
    """
    # Discoveries must not overlap. Otherwise a slow discovery could replace a newer listing, or two could add
    # the same drop.
    with in_turn(Path(instance.root_directory, "at_work", project.namespace.name("discovery"))):
        found = discover(project.recipe, project.home, families, is_in_use=partial(_is_in_use, project))
        _update_partitions(project, instance, found, families)
    return {**current_drops(instance, project.namespace), **found}


def _is_in_use(project: Project, family: Family) -> bool:
    """Return whether a run reuses the measures of every drop of a family, and their scores of metadata."""
    key = SOURCE_SPECS[family].measuring_stage
    if key in project.rebuild or key not in (asset.key for asset in job_assets(project.recipe)):
        return False
    keys = [key, *(score_key(family, name) for name in list_metadata_scores(project.recipe, family))]
    given = project.recipe.sources.given()
    drops = {one: list(project.find_listings(one)) if one in given else [] for one in FAMILIES}
    locator = Locator(project, drops)
    places = (locator.find(one, drop) for one in keys for drop in drops[family])
    return all(place and (place.older or place.manifest) for place in places)


def _update_partitions(
    project: Project, instance: dg.DagsterInstance, found: Drops, families: Collection[Family] | None
) -> None:
    known = current_drops(instance, project.namespace)
    for family in FAMILIES if families is None else families:
        drops, old = found.get(family, []), set(known[family])
        _add_drops(project, instance, family, [drop for drop in drops if drop not in old])
        if removed := old - set(drops):
            for drop in removed - _list_drops_in_use(instance):
                instance.delete_dynamic_partition(project.namespace.drops(family), drop)
        if drops:
            _report_listings(project, instance, family)


def pin_listings_of_run(project: Project, instance: dg.DagsterInstance, run: dg.DagsterRun) -> Project:
    """Return the project pinned to the source listings that a run, or its backfill, started with."""
    if project.listings is not None:  # The planner started this run, and has already pinned the listings.
        return project
    name = run.tags.get("dagster/backfill", run.run_id)
    # The lock is needed because steps may start at the same time.
    with in_turn(Path(instance.root_directory, "at_work", f"listings-{name}")):
        return pin_listings_once(project, name)


def _list_drops_in_use(instance: dg.DagsterInstance) -> set[str]:
    """Return the drops that runs in progress are using. Dagster fails a run whose partition is deleted."""
    runs = instance.get_runs(dg.RunsFilter(statuses=[dg.DagsterRunStatus.STARTED]))
    return {run.tags.get("dagster/partition", "").partition(SEPARATOR)[0] for run in runs}


def _add_drops(project: Project, instance: dg.DagsterInstance, family: Family, drops: list[str]) -> None:
    for start in range(0, len(drops), _PARTITIONS_PER_CALL):
        instance.add_dynamic_partitions(
            project.namespace.drops(family), drops[start : start + _PARTITIONS_PER_CALL]
        )


def _report_listings(project: Project, instance: dg.DagsterInstance, family: Family) -> None:
    """Report a family's new or changed listings to Dagster as materialisations.

    Listings whose fingerprint Dagster already knows are not read. If only the source's inventory has changed,
    the last listing is reported again, with the same data version.
    """
    key = project.namespace.key(raw_asset(family))
    events = latest_by_partition(instance, key)
    known = {event.partition: name.value for event in events if (name := event.metadata.get("fingerprint"))}
    folders = raw_outputs(project.recipe, project.home, family)
    drops = [drop for drop, folder in folders.items() if known.get(drop) != folder.rpartition("/")[2]]
    inventory = _inventory_metadata(project, family)
    if inventory and not drops:
        last = latest(instance, key, None)
        drops = [] if last and last.metadata.get(_FILES) == inventory[_FILES] else list(folders)[-1:]
    for drop in drops:
        manifest = read_manifest(folders[drop])
        instance.report_runless_asset_event(
            dg.AssetMaterialization(
                key,
                partition=drop,
                metadata=output_metadata(
                    raw_asset(family), folders[drop], manifest, inventory, project.has_pages
                ),
                tags={"dagster/data_version": manifest.hash},
            )
        )


def _inventory_metadata(project: Project, family: Family) -> dict[str, Any]:
    """Return Dagster metadata that summarises which of a source's files were used or skipped.

    The text is indented as a code block, so that Markdown shows the file names literally.
    """
    uri, summaries = inventory_of(project.recipe, project.home, family)
    text = "\n".join(f"    {line}" for summary in summaries for line in summary.lines(summary.part))
    return {_FILES: dg.MetadataValue.md(text), "inventory": dg.MetadataValue.path(uri)} if summaries else {}


def restore_drops(project: Project, instance: dg.DagsterInstance) -> None:
    """Add the drops that the home has listed to Dagster, for each family for which Dagster has none.

    This is needed for a home on S3, because each machine keeps its own Dagster history for it.
    """
    known = current_drops(instance, project.namespace)
    for family, drops in drops_of_home(project, known).items():
        if not known[family]:
            _add_drops(project, instance, family, drops)
