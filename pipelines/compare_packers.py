"""Define the Dagster job `compare_packers`, which simulates every packing algorithm on a stage's documents.

The simulation reads only the documents' lengths and costs, and writes no packs.

This module must not postpone annotations, because Dagster reads the types of an op's arguments when the op is
defined.
"""

from collections.abc import Mapping

import dagster as dg
from pydantic import Field

from nextscale.assets.execution.killed import living_executor
from nextscale.assets.execution.launch_numbers import config_type
from nextscale.assets.execution.metadata import counts_metadata, picture_markdown
from nextscale.assets.execution.pools import CORES
from nextscale.assets.home.project import Project
from nextscale.assets.planner.what_if import compare_packers as compare
from nextscale.infra.outputs.manifest import Output
from nextscale.pipelines.in_op import RunLog, failing_in_one_line

NAME = "compare_packers"

COLUMNS = {
    "throughput": "tokens/s, relative to the paper's packer",
    "balance": "mean / max compute of a step",
    "p99": "1st percentile of steps",
    "worst": "worst step",
    "token_fill": "tokens / cap",
    "packs": "packs",
    "packs_over_bound": "packs / fewest possible within both limits",
    "family_std": "std of a family's share",
}
"""The header of each column of the results table, by metric name."""


class ComparePackers(dg.Config):
    """The settings of the packing simulation. Null fields are taken from the recipe.

    All packers get the same documents, each once. Documents over the compute budget are left out.
    """

    stage: str | None = Field(
        default=None, description="The training stage to simulate; null means the last one."
    )
    ranks: int | None = Field(
        default=None,
        ge=1,
        description="Packs per training step, one per rank: a step takes as long as its most expensive pack.",
    )
    max_tokens: int | None = Field(default=None, ge=64, description="Maximum tokens per pack.")
    fill: float | None = Field(
        default=None,
        gt=0,
        le=1,
        description="Compute budget of a pack, relative to the cost of a pack full of average documents.",
    )
    attention_cost: float | None = Field(
        default=None,
        gt=0,
        description="Time per attention FLOP, relative to a matrix multiplication FLOP, on your device.",
    )


def compare_packers(project: Project) -> dg.JobDefinition:
    """Build the Dagster job that simulates every packing algorithm on a stage and reports a comparison."""
    names = project.namespace
    # The schema that Dagster would derive from the class rejects numbers such as `5e-1`.
    fields = {
        key: dg.Field(config_type(field.annotation), default_value=None, description=field.description)
        for key, field in ComparePackers.model_fields.items()
    }

    @dg.op(
        name=names.name("simulate"),
        pool=names.pool(CORES),
        out=dg.Out(dg.Nothing),
        config_schema=dg.Field(fields, description=ComparePackers.__doc__),
        description="Simulate every packer on the documents' lengths and costs.",
    )
    def simulate(context: dg.OpExecutionContext) -> None:
        config = ComparePackers(**context.op_config)
        packing = {
            "max_tokens": config.max_tokens,
            "fill": config.fill,
            "attention_cost": config.attention_cost,
        }
        report = RunLog(context.log, NAME)
        with failing_in_one_line():
            folder, manifest = compare(project, context.instance, config.stage, config.ranks, packing, report)
        pictures = {name: picture_markdown(name, uri) for name, uri in Output(folder).pictures().items()}
        context.add_output_metadata(
            {"table": _table(manifest.metadata["packers"]), "path": dg.MetadataValue.path(folder)}
            | {f"picture: {name}": picture for name, picture in pictures.items()}
            | counts_metadata(manifest.counts)
        )

    @dg.job(
        name=names.name(NAME),
        executor_def=living_executor,
        description="Compare all packing algorithms on a stage's tokens, in a simulation.",
    )
    def job() -> None:
        simulate.alias("simulate")()

    return job


def _table(packers: Mapping[str, Mapping[str, float]]) -> dg.MarkdownMetadataValue:
    """Format the simulation's metrics as a Markdown table with one row per packer."""
    rows = [["packer", *COLUMNS.values()], ["---"] * (len(COLUMNS) + 1)]
    for name, figures in packers.items():
        rows.append([name.replace("_", " "), *(f"{figures[column]:.4g}" for column in COLUMNS)])
    return dg.MetadataValue.md("\n".join(f"| {' | '.join(row)} |" for row in rows))
