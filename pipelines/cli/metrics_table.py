"""The table of generation metrics, as `run` and `status` print it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from nextscale.infra.manifest import find_manifest
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.api.console import make_console, start_table

if TYPE_CHECKING:
    from nextscale.assets.planner.plan import StageResult, StageStatus


def read_metrics(recipe: Recipe, outputs: Iterable[StageResult | StageStatus]) -> dict[str, dict[str, Any]]:
    """The figures of those outputs that are finished metrics, by asset."""
    if recipe.metrics is None:  # then a benchmark may have their name
        return {}
    own = (one for one in outputs if fnmatchcase(one.asset, "evaluation/*/metrics"))
    return {one.asset: found.metadata for one in own if one.folder and (found := find_manifest(one.folder))}


def print_metrics(metrics: Mapping[str, Mapping[str, Any]]) -> None:
    """Print the scores of each asset, how they were measured, and which are missing."""
    from nextscale.jobs.evaluate.metrics_table import tabulate

    for asset, figures in metrics.items():
        found = tabulate(figures)
        columns = [one.replace(" ", "\n") for one in found.head[1:]]
        table = start_table((f"after {asset.split('/')[1]}",), columns)
        for row in found.rows:
            table.add_row(*row)
        make_console().print(table)
        print(*found.notes, *found.missing, sep="\n")
