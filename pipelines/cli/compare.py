"""Implement `nextscale compare`, which prints stored models, or a recipe's variants, side by side."""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.infra.system.terminal_text import printable
from nextscale.pipelines.cli.arguments.options import HomeOption, JsonOption

if TYPE_CHECKING:
    from nextscale.pipelines.workspace.models.comparison import Comparison
    from nextscale.pipelines.workspace.models.stored_model import StoredModel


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
    evaluate: Annotated[
        bool,
        typer.Option(
            "--evaluate",
            help="First run the evaluations that the models lack. The recipe and the current model stay.",
        ),
    ] = False,
) -> None:
    """Compare the settings, losses and scores of models, or of a recipe's variants (ablations).

    Models are compared family by family on the same held-out documents. Each difference has a 95% interval
    and a verdict: better, worse, or within noise.

    If you name no models, the command compares the recipe's variants, with means and standard deviations
    across seeds. If the recipe has no variants or seeds, it compares all models in the home. It also works
    during a run. To see curves and generated results side by side, use `nextscale up`.

    Examples:

    - `nextscale compare finetune/4f0c2a19 finetune/91e27b3d@best`
    - `nextscale compare first slower --evaluate`: compute what is missing, such as the losses by family
    - `nextscale run --set 'variants.noisier={tokens.self_correction.top_k: 16}' --set 'seeds=[0, 1, 2]'`
    - `nextscale compare --json`: also print each seed's value, and the names of the models
    """
    from nextscale.pipelines.workspace.home import resume
    from nextscale.pipelines.workspace.models import comparison

    workspace = resume(home)
    if evaluate and workspace.recipe.has_several_runs and not models:
        raise UserError("applies to models, not to a recipe's variants", "--evaluate", "Name the models")
    failures = _evaluate_missing(comparison.choose_models(workspace, models or ())) if evaluate else []
    found = comparison.compare(workspace, models or ())
    if as_json:
        print(json.dumps(found.as_json()))
    else:
        _print_comparison(found)
        _print_next_steps(found, workspace.home, models or ())
    if failures:
        raise UserError("; ".join(failures), "--evaluate")


def _evaluate_missing(models: Sequence[StoredModel]) -> list[str]:
    """Run the evaluations that the models lack, and return a message for each evaluation that has failed."""
    from nextscale.pipelines.api.views import make_view
    from nextscale.pipelines.workspace.models import missing_evaluations

    pending = [
        (model, one.name)
        for model in models
        for one in missing_evaluations.list_missing(model, missing_evaluations.locate_evaluations(model))
        if not one.obstacle
    ]
    if not pending:
        return []
    models[0].workspace.require_writable()
    failures = []
    with make_view() as view:
        view.position.expect(len(pending), [(f"evaluation/{m.stage}/{name}", m.name) for m, name in pending])
        for model, name in pending:
            # Several models can have the same asset key, so the view shows the model in place of a partition.
            key = f"evaluation/{model.stage}/{name}"
            report = view.watch(key, model.name)
            try:
                missing_evaluations.compute_evaluation(model, name, report)
            except UserError as error:  # A diverged model must not keep the others from being compared.
                failures.append(f"{model.title}: {error}")
            view.unwatch(key, model.name)
            view.position.finish(key, model.name)
    return failures


def _print_next_steps(found: Comparison, home: str, models: Sequence[str]) -> None:
    """Print what is missing from a comparison, and the command that computes it."""
    from nextscale.pipelines.api.suggested_commands import command

    for name, some in found.missing.items():
        print(printable(f"{name} lacks: {', '.join(one.description for one in some)}"))
    if found.computable:
        print(printable(f"to compute what is missing: {command(home, 'compare', *models, '--evaluate')}"))
    if not found.of_models and any(len(one.finished) < len(found.seeds) for one in found.variants.values()):
        print(f"to finish the other runs: {command(home, 'run')}")


def _print_comparison(found: Comparison) -> None:
    """Print a table of the variants, then a table of metrics for each family and each asset."""
    from rich.markup import escape

    from nextscale.pipelines.api.console import make_console, start_table

    seeds, console = len(found.seeds), make_console()
    kind = "model" if found.of_models else "variant"
    table = start_table((kind,), ("finished",), (*["steps"] * found.of_models, "differs in"))
    for name, one in found.variants.items():
        changes = "\n".join(escape(printable(line)) for line in one.described)
        finished = ("yes" if one.finished else "no") if found.of_models else f"{len(one.finished)} of {seeds}"
        table.add_row(escape(name), finished, *[escape(one.described_steps)] * found.of_models, changes)
    console.print(table)
    for name, one in found.variants.items():
        if about := [
            part for part in (one.name if one.name != name else "", " ".join(one.note.split())) if part
        ]:
            print(printable(": ".join([name, *about])))
    _print_families(found)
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


def _print_families(found: Comparison) -> None:
    """Print a table for each family, with each model's scores and their differences from the first model."""
    from rich.markup import escape

    from nextscale.pipelines.api.console import make_console, start_table
    from nextscale.pipelines.workspace.models.family_comparison import HOW_TO_READ, MEASURES

    for family, own in found.families.items():
        table = start_table((family, "model"), ("value", "n"), ("difference",))
        for metric in own.metrics:
            for number, (name, score) in enumerate(metric.scores.items()):
                lines = [f"not comparable: {score.incomparable}"] * bool(score.incomparable)
                if change := score.difference:
                    shared = f"on {change.documents:,} shared: " * bool(score.incomparable)
                    lines.append(f"{shared}{change.verdict} {change.describe()}".rstrip())
                cells = escape(name), f"{score.value:.3f}", f"{score.documents:,}", "\n".join(lines)
                table.add_row("" if number else escape(metric.measure.name), *cells)
        make_console().print("", table)
    if verdicts := [(name, *pair) for name in found.variants for pair in found.list_verdicts(name).items()]:
        print()
    for name, verdict, metrics in verdicts:
        print(printable(f"{name}: {verdict} in {metrics}"))
    if found.families:
        print(f"\n{HOW_TO_READ}\n{MEASURES}")
