"""Define the Dagster job `bring_up_to_date`, which does the work of `nextscale run` from within Dagster.

Users, the packing sensor and the nightly schedule start it. Its run walks through the assets in its own
process, and records each group of assets that it builds as a separate Dagster run.

This module must not postpone annotations, because Dagster reads the types of an op's arguments when the op is
defined.
"""

from collections.abc import Iterator
from dataclasses import replace

import dagster as dg
from pydantic import Field

from nextscale.assets.execution.killed import living_executor
from nextscale.assets.execution.pools import CORES, GPU
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import describe
from nextscale.assets.home.pinned_listings import pin_listings
from nextscale.assets.home.project import Project
from nextscale.assets.planner.backlog import PACKS, find_backlog
from nextscale.assets.planner.plan import StageResult, materialize_stale
from nextscale.assets.selection import select
from nextscale.pipelines.in_op import RunLog, failing_in_one_line

NAME = "bring_up_to_date"

ALONE = {"nextscale/alone": NAME}
"""The run tag that prevents concurrent runs of this job, through a limit in the generated `dagster.yaml`."""


class BringUpToDate(dg.Config):
    """The run configuration of the job `bring_up_to_date`, which selects the assets to build."""

    selection: str = Field(
        default=PACKS,
        description="Assets to build if missing or stale: comma-separated keys, patterns and groups. "
        "A leading + adds everything upstream, a trailing + everything downstream. "
        f"`{PACKS}` selects every stage's packs and their inputs: curation, tokenizer training and "
        "tokens. More examples: `t2i/*`, `+tokens/edit`, `group:packing`. Fresh assets are not rebuilt.",
    )
    rebuild: str = Field(
        default="",
        description="Assets to rebuild if they are outdated or frozen. Same syntax as `selection`.",
    )
    refresh_selection: bool = Field(
        default=False,
        description="Ignore `selection`, and build the assets that the packs are missing when the run "
        "starts, except those that need a training. The sensor and the schedule set this, because data may "
        "arrive after their request.",
    )


def bring_up_to_date(project: Project) -> dg.JobDefinition:
    """Build the Dagster job that discovers new drops and then builds the missing or stale selected assets."""
    names = project.namespace

    # A run holds the concurrency pools of all its steps. With one step in each pool, no other heavy run can
    # start.
    @dg.op(
        name=names.name("look"),
        pool=names.pool(GPU),
        out=dg.Out(dg.Nothing),
        description="Find new drops and log what is missing from the packs.",
    )
    def look(context: dg.OpExecutionContext) -> None:
        with failing_in_one_line():
            report_drops(project, context.instance)
        context.log.info(find_backlog(project, context.instance).words or "The packs are up to date.")

    @dg.op(
        name=names.name("make"),
        pool=names.pool(CORES),
        ins={"seen": dg.In(dg.Nothing)},
        out=dg.Out(dg.Nothing),
        description="Build missing and stale assets, each as soon as its inputs are finished.",
    )
    def make(context: dg.OpExecutionContext, config: BringUpToDate) -> None:
        watched = replace(
            project,
            watch=lambda key, part: RunLog(context.log, describe(key, part)),
            on_failure=lambda key, part, error: context.log.error(f"{describe(key, part)} failed: {error}"),
        )
        results = []
        with failing_in_one_line():
            assets = job_assets(project.recipe)
            select(assets, config.selection, "selection")  # Validate here, so that an error names this field.
            again = select(assets, config.rebuild, "rebuild") if config.rebuild else []
            watched = replace(watched, rebuild=frozenset(asset.key for asset in again))
            for result in _build_selection(watched, context, config):
                context.log.info(_line(result))
                results.append(result)
        reused = sum(result.reused for result in results)
        context.add_output_metadata(
            {
                "made": dg.MetadataValue.int(len(results) - reused),
                "reused": dg.MetadataValue.int(reused),
                "outputs": dg.MetadataValue.md("\n".join(f"- {_line(result)}" for result in results)),
            }
        )

    @dg.job(
        name=names.name(NAME),
        tags={tag: names.name(value) for tag, value in ALONE.items()},
        executor_def=living_executor,
        description="Build the selected assets if missing or stale; by default, the packs and their inputs.",
    )
    def job() -> None:
        # Op names must be unique in a code location, so they have the namespace's prefix. The aliases keep
        # the run configuration the same under any prefix.
        make.alias("make")(look.alias("look")())

    return job


def run_config(selection: str, *, refresh_selection: bool = False) -> dg.RunConfig:
    """Build the run configuration that makes the job `bring_up_to_date` build the selected assets."""
    return dg.RunConfig(ops={"make": BringUpToDate(selection=selection, refresh_selection=refresh_selection)})


def _build_selection(
    project: Project, context: dg.OpExecutionContext, config: BringUpToDate
) -> Iterator[StageResult]:
    """Build the missing or stale assets in `config.selection`, and yield the result of each output.

    With `config.refresh_selection`, the selection is computed afresh instead. It is then the assets that the
    packs still need and that wait for no training.
    """
    selection = config.selection
    if config.refresh_selection:
        project = pin_listings(project)
        selection = ",".join(find_backlog(project, context.instance).ready)
        if not selection:
            return
    yield from materialize_stale(project, context.instance, selection, parent=context.run)


def _line(result: StageResult) -> str:
    how = "reused" if result.reused else f"{result.seconds:.1f} s"
    return f"{describe(result.asset, result.partition)}: {result.counts.describe()} ({how})"
