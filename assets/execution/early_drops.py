"""This module finds the outputs that a step waits for if its drop has started before the drops ahead of it.

Dagster cannot order the runs of dynamic partitions, but the search for duplicates reads all earlier drops.
Waiting alone could deadlock, because the earlier drop's run may be queued behind the waiting runs. The step
therefore builds any missing output that no other process is building. The queued run later reuses it.
"""

from __future__ import annotations

import dagster as dg

from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Locator, Place
from nextscale.assets.partitions import Drops
from nextscale.assets.selection import select

_BACKFILL = "dagster/backfill"
_RECENT_RUNS = 100


def find_awaited_output(
    key: str, drop: str, locator: Locator, drops: Drops, context: dg.AssetExecutionContext
) -> Place | None:
    """Return the first unfinished output of an earlier drop that the asset `key` needs for `drop`.

    Returns:
        None if there is no such output, or if neither the step's backfill nor another run is to build it.
    """
    if locator.find(key, drop):
        return None
    upstream = select(job_assets(locator.project.recipe), f"+{key}")
    names = drops[family := upstream[-1].family]
    keys = [one.key for one in upstream if one.partitioning == "drop" and one.family == family]
    for earlier in names[: names.index(drop)]:
        for place in (locator.find(one, earlier) for one in keys):
            if place and not place.manifest:
                asset_key = locator.project.namespace.key(place.asset.key)
                return place if _is_requested(asset_key, earlier, context) else None
    return None


def _is_requested(key: dg.AssetKey, drop: str, context: dg.AssetExecutionContext) -> bool:
    """Return whether a run is to build an output. A drop that has failed or was canceled is not repeated."""
    name = context.run.tags.get(_BACKFILL)
    runs = context.instance.get_runs(dg.RunsFilter(tags={"dagster/partition": drop}), limit=_RECENT_RUNS)
    runs = [
        one
        for one in runs
        if (key in one.asset_selection if one.asset_selection else one.job_name == context.job_name)
    ]
    if not all(one.is_finished for one in runs):
        return True
    backfill = context.instance.get_backfill(name) if name else None
    if backfill is None or any(one.tags.get(_BACKFILL) == name and not one.is_success for one in runs):
        return False
    if data := backfill.asset_backfill_data:
        return drop in data.target_subset.partitions_subsets_by_asset_key.get(key, ())
    return drop in (backfill.partition_names or ()) and key in context.job_def.asset_layer.selected_asset_keys
