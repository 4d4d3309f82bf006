"""This module runs an output's checks, also without a build, and reports their verdicts to Dagster."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import dagster as dg

from nextscale.assets.checks import Check, Verdict, bind_own_checks
from nextscale.assets.execution.run_slots import is_checked_on_worker
from nextscale.assets.home.checked_output import build_checked_output
from nextscale.assets.home.locate import Locator, Place, describe, find_drops
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import partition_keys
from nextscale.infra.launching.on_worker import call_on_worker
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.system.turns import raise_if_canceled


def run_checks(place: Place, manifest: Manifest, project: Project) -> list[tuple[Check, Verdict]]:
    """Run all checks of a finished output, and return each check with its verdict."""
    output, checks = build_checked_output(place, manifest, project), place.asset.checks
    moved: dict[str, Verdict] = {}
    if is_checked_on_worker(place, project):
        moved = call_on_worker(
            bind_own_checks(output), f"the checks of {describe(place.asset.key, place.partition)}"
        )
    return [(check, moved.get(check.name) or check.run(output)) for check in checks]


def convert_verdicts(
    verdicts: Sequence[tuple[Check, Verdict]], context: dg.AssetExecutionContext
) -> list[dg.AssetCheckResult]:
    """Convert the verdicts of an asset's checks to Dagster's results, for the run's selected checks."""
    results = [
        dg.AssetCheckResult(
            check_name=check.name,
            passed=verdict.passed,
            severity=dg.AssetCheckSeverity.ERROR if check.blocks else dg.AssetCheckSeverity.WARN,
            description=verdict.why,
            metadata=verdict.figures,
        )
        for check, verdict in verdicts
    ]
    selected = {one.name for one in context.selected_asset_check_keys}
    return [one for one in results if one.check_name in selected]


def repeat_checks(
    asset: JobAsset, project: Project, context: dg.AssetExecutionContext
) -> list[dg.AssetCheckResult]:
    """Run the selected checks on an asset's finished outputs, for a Dagster run that builds nothing.

    A run without a partition, as *Execute* in the UI launches, checks every finished partition. There are no
    results if the current recipe has no finished output that can be checked.
    """
    drops = find_drops(project, context.instance)
    partitions = partition_keys(asset.partitioning, asset.levels, drops[asset.family])
    if context.has_partition_key and asset.partitioning != "none":
        partitions = [str(context.partition_key)]
    locator = Locator(project, drops)
    locator.read_ahead([asset])
    found = (locator.find(asset.key, partition) for partition in partitions)
    places = [place for place in found if place and place.manifest and not place.is_adopted]
    if not places:
        context.log.warning(
            f"{asset.key} has no output of the current recipe to check. Materialize it first."
        )
        return []
    selected = {one.name for one in context.selected_asset_check_keys}
    wanted = [check for check in asset.checks if check.name in selected]
    verdicts: dict[str, list[Verdict]] = {check.name: [] for check in wanted}
    for place in places:
        raise_if_canceled()
        assert place.manifest is not None
        output = build_checked_output(place, place.manifest, project)
        for check in wanted:
            verdicts[check.name].append(check.run(output))
    combined = [(check, _combine_verdicts(places, verdicts[check.name])) for check in wanted]
    return convert_verdicts(combined, context)


def _combine_verdicts(places: Sequence[Place], verdicts: Sequence[Verdict]) -> Verdict:
    """Combine one check's verdicts on several partitions. The first failure explains a failed result."""
    if len(verdicts) == 1:
        return verdicts[0]
    failed = [(place, one) for place, one in zip(places, verdicts, strict=True) if not one.passed]
    if not failed:
        return Verdict(True, f"passed in all {len(places):,} finished partitions")
    place, first = failed[0]
    count = f"failed in {len(failed):,} of {len(places):,} finished partitions"
    return replace(first, why=f"{count}; {place.partition}: {first.why}")
