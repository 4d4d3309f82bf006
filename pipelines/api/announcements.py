"""Write the messages with which `run` and `status` report on a home's outputs.

They say which outputs are reused, stale or left to build, and which outputs a failed run has kept.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from nextscale.assets.graph import job_assets
from nextscale.assets.home.dagster_records import InstanceRecords
from nextscale.assets.home.history.judges import describe_judges
from nextscale.assets.home.locate import Locator, find_drops
from nextscale.assets.home.project import Project
from nextscale.assets.planner.status import StageStatus, all_statuses
from nextscale.infra.errors import StoppedError
from nextscale.infra.families import BUILT_FROM
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.api.suggested_commands import command
from nextscale.pipelines.workspace.pending_work import is_finished

if TYPE_CHECKING:
    import dagster as dg

    from nextscale.assets.planner.plan import StageResult

_MOST_NAMED = 6


def print_reuse_report(
    project: Project, instance: dg.DagsterInstance, keys: Container[str]
) -> tuple[int, list[StageStatus]]:
    """Print to stderr which outputs of the assets `keys` a run will reuse, resume and build.

    Only warnings are printed if there is nothing to reuse, or if everything is up to date.

    Returns:
        The total number of outputs of these assets, and the statuses of the outputs that are left to build.
    """
    from nextscale.jobs.common.training.reporting.progress import read_standing

    outputs = [one for one in all_statuses(project, InstanceRecords(project, instance)) if one.asset in keys]
    for line in describe_training_caveats(project, outputs):
        print(line, file=sys.stderr)
    reused = [one for one in outputs if is_finished(project, one)]
    left = [one for one in outputs if not is_finished(project, one)]
    if project.rebuild and project.rebuild.isdisjoint(one.asset for one in left):
        print("nothing to rebuild: none of the selected assets was built by older code", file=sys.stderr)
    older = sum(one.state == "outdated" for one in reused)
    if not reused or not (left or older):
        return len(outputs), left
    of_older_code = f" ({older:,} built by older code; see `nextscale status`)" if older else ""
    lines = [f"reusing {len(reused):,} finished outputs{of_older_code}"]
    trainings = {asset.key for asset in job_assets(project.recipe) if asset.is_training}
    for one in left:
        if (
            one.asset in trainings
            and one.folder
            and (standing := read_standing(one.folder))
            and standing.step
        ):
            lines.append(f"continuing {one.asset} from step {standing.step:,}")
    lines += _describe_frozen(project, instance, outputs)
    lines += [f"left to do: {_names(left)}"] if left else []
    print("\n".join(lines), file=sys.stderr)
    return len(outputs), left


def _describe_frozen(
    project: Project, instance: dg.DagsterInstance, outputs: Sequence[StageStatus]
) -> Iterator[str]:
    """Yield a note if frozen weights stay in use although the data that they learnt from has changed."""
    locator, behind = Locator(project, find_drops(project, instance)), []
    keys = {one.asset for one in outputs}
    for asset in (one for one in job_assets(project.recipe) if one.freezes and one.key in keys):
        if (place := locator.find(asset.key, None)) and place.is_frozen:
            learnt_from = {folder for folders in place.upstream.values() for folder in folders}
            inputs = {one.folder for one in outputs if one.asset in asset.inputs}
            if not (learnt_from <= inputs if asset.drops else learnt_from == inputs):
                behind.append(asset.key)
    if behind:
        again = command(project.home, "run", "--rebuild", ",".join(behind))
        yield f"the data has changed, and the tokenizer stays frozen; to fit it to the new data: {again}"


def report_kept_outputs_on_failure(
    results: Iterable[StageResult], home: str, failed: Collection[str] = ()
) -> Iterator[StageResult]:
    """Yield a run's results. If the run fails, print the `failed` outputs and the number of new ones."""
    computed = []
    try:
        for result in results:
            computed += [] if result.reused else [result.asset]
            yield result
    except Exception as error:
        if failed:
            print(f"failed: {', '.join(sorted(failed))}", file=sys.stderr)
        if computed and not isinstance(error, StoppedError):
            kept = f"{len(computed):,} new output{'s' * (len(computed) > 1)}, up to {computed[-1]}"
            print(f"stopped after {kept}; the next run reuses all finished work", file=sys.stderr)
            print(f"to see what is left: {command(home, 'status')}", file=sys.stderr, flush=True)
        raise


def describe_unused_sources(recipe: Recipe) -> Iterator[str]:
    """Yield a warning, with a suggested fix, for each source that no stage trains on.

    The `t2i` source is exempt, because the tokenizer and other families may be made from it.
    """
    trained = {one.family for stage in recipe.stages.values() for one in stage.portions.values()}
    trained |= {"t2i", *(origin for family, origin in BUILT_FROM.items() if family in trained)}
    for family in (one for one in recipe.sources.given() if one not in trained and recipe.stages):
        name, last = list(recipe.stages.items())[-1]
        weights = ", ".join(f"{key}: {weight:g}" for key, weight in (last.mixture | {family: 1}).items())
        mixture = f"--set 'stages.{name}.mixture={{{weights}}}'"
        curation = f"--set 'curation.{family}={{}}' " * (family not in recipe._curated_families())
        yield f"no stage trains on sources.{family}. To do so, add: {curation}{mixture}"


def describe_training_caveats(project: Project, outputs: Sequence[StageStatus]) -> Iterator[str]:
    """Yield the notes that identify the reward models of RL, which its fingerprint does not capture."""
    for one in outputs:
        if one.asset == "training/rl":
            yield from describe_judges(project, one.folder)


def explain_stale_outputs(outputs: Sequence[StageStatus]) -> Iterator[str]:
    """Yield one line for each reason why outputs are stale or outdated, naming the affected assets."""
    by_reason = defaultdict(list)
    for one in outputs:
        if one.why:
            by_reason[one.state, one.why].append(one)
    for (state, why), same in by_reason.items():
        yield f"{state}: {_names(same)}: {why}"
    if any(one.state == "outdated" for one in outputs):
        yield "outdated outputs stay in use; to recompute some: nextscale run --rebuild SELECTION"


def _names(outputs: Sequence[StageStatus]) -> str:
    keys = list(dict.fromkeys(one.asset for one in outputs))
    more = f" and {len(keys) - _MOST_NAMED} more" if len(keys) > _MOST_NAMED else ""
    return ", ".join(keys[:_MOST_NAMED]) + more
