"""Implement `nextscale compare`, which prints stored models, or a recipe's variants, side by side."""

from __future__ import annotations

import json
from itertools import groupby
from typing import TYPE_CHECKING, Annotated

import typer

from nextscale.pipelines.cli.arguments.options import HomeOption, JsonOption

if TYPE_CHECKING:
    from nextscale.pipelines.workspace.models.comparison import Comparison


def compare(
    home: HomeOption = None,
    as_json: JsonOption = False,
    models: Annotated[
        list[str] | None,
        typer.Argument(
            help="Models to compare, by their names in `nextscale models`. Add `@STEP` for a checkpoint.",
            metavar="[MODEL]...",
        ),
    ] = None,
) -> None:
    """Compare the settings, losses and scores of models, or of a recipe's variants (ablations).

    If you name no models, the command compares the recipe's variants, with means and standard deviations
    across seeds. If the recipe has no variants or seeds, it compares all models in the home. It also works
    during a run. To compare curves and samples too, use `nextscale up`.

    Examples:

    - `nextscale compare finetune/4f0c2a19 finetune/91e27b3d@best`
    - `nextscale run --set 'variants.noisier={tokens.self_correction.top_k: 16}' --set 'seeds=[0, 1, 2]'`
    - `nextscale compare --json`: also print each seed's value, and the names of the models
    """
    from nextscale.pipelines.api.suggested_commands import command
    from nextscale.pipelines.workspace.home import resume
    from nextscale.pipelines.workspace.models import comparison

    workspace = resume(home)
    found = comparison.compare(workspace, models or ())
    if as_json:
        print(json.dumps(found.as_json()))
        return
    _print_comparison(found)
    if not found.of_models and any(len(one.finished) < len(found.seeds) for one in found.variants.values()):
        print(f"to finish the other runs: {command(workspace.home, 'run')}")


def _print_comparison(found: Comparison) -> None:
    """Print a table of the variants, then a table for each asset with a row per metric and variant."""
    from rich.markup import escape

    from nextscale.infra.system.terminal_text import printable
    from nextscale.pipelines.api.console import make_console, start_table

    seeds, console = len(found.seeds), make_console()
    kind = "model" if found.of_models else "variant"
    table = start_table((kind,), ("finished",), (*["steps"] * found.of_models, "differs in"))
    for name, one in found.variants.items():
        changes = "\n".join(escape(printable(line)) for line in one.described)
        finished = ("yes" if one.finished else "no") if found.of_models else f"{len(one.finished)} of {seeds}"
        table.add_row(escape(name), finished, *[escape(one.described_steps)] * found.of_models, changes)
    console.print(table)
    for asset, metrics in groupby(found.metrics, key=lambda metric: metric.asset):
        table = start_table((escape(asset), kind), ("value" if found.of_models else "mean",), ("difference",))
        for metric in metrics:
            for number, name in enumerate(one for one in found.variants if one in metric.samples):
                title = "" if number else escape(metric.name)
                table.add_row(title, escape(name), metric.cell(name, seeds), metric.difference_cell(name))
        console.print("", table)
    if found.metrics:
        print(f"\n{found.how_to_read}")
    for note in found.notes:
        print(printable(note))
