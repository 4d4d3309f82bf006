"""Read and print the table of image generation metrics, for `run`, `status` and `evaluate`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from nextscale.infra.outputs.manifest import find_manifest
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.api.console import make_console, start_table

if TYPE_CHECKING:
    from nextscale.assets.planner.plan import StageResult, StageStatus


def read_metrics(recipe: Recipe, outputs: Iterable[StageResult | StageStatus]) -> dict[str, dict[str, Any]]:
    """Read the results of the finished `evaluation/<stage>/metrics` outputs, by asset key."""
    if recipe.metrics is None:  # Without this section, an asset named `metrics` can only be a benchmark.
        return {}
    own = (one for one in outputs if fnmatchcase(one.asset, "evaluation/*/metrics"))
    return {one.asset: found.metadata for one in own if one.folder and (found := find_manifest(one.folder))}


def print_metrics(metrics: Mapping[str, Mapping[str, Any]]) -> None:
    """Print a table of scores for each asset, with notes on how they were measured and which are missing."""
    from nextscale.jobs.evaluate.metrics_table import tabulate

    for asset, figures in metrics.items():
        found = tabulate(figures)
        columns = [one.replace(" ", "\n") for one in found.head[1:]]
        table = start_table((f"after {asset.split('/')[1]}",), columns)
        for row in found.rows:
            table.add_row(*row)
        make_console().print(table)
        print(*found.notes, *found.missing, sep="\n")
