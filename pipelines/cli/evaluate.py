"""Implement `nextscale evaluate`, which generates samples and scores for a stored model or checkpoint."""

from __future__ import annotations

from typing import Annotated

import typer

from nextscale.pipelines.cli.arguments.generate_options import Step
from nextscale.pipelines.cli.arguments.options import HomeOption, StageOption
from nextscale.pipelines.cli.run import _pictures, _print_benchmarks


def evaluate(
    model: Annotated[
        str | None,
        typer.Option(
            help="Model to evaluate, by its name in `nextscale models`. Add `@STEP` for a checkpoint. "
            "Default: the current model."
        ),
    ] = None,
    stage: StageOption = None,
    step: Step = None,
    benchmarks: Annotated[
        bool, typer.Option("--benchmarks", help="Also run the benchmarks of the model's recipe.")
    ] = False,
    home: HomeOption = None,
) -> None:
    """Evaluate a model or a checkpoint, with the fixed prompts and metrics of its recipe.

    The results are stored in the home: `compare` shows them, and `export` puts them into the model card.

    Examples:

    - `nextscale evaluate --step best`: evaluate the checkpoint with the lowest held-out loss
    - `nextscale evaluate --model finetune/4f0c2a19@500 --benchmarks`
    """
    from nextscale.infra.outputs.manifest import read_manifest
    from nextscale.pipelines.api.views import make_view
    from nextscale.pipelines.cli.formatting.metrics_table import print_metrics, read_metrics
    from nextscale.pipelines.workspace.models.evaluate_model import evaluate_model
    from nextscale.pipelines.workspace.models.resolve import find_stored

    stored = find_stored(model, home, stage, step)
    results = []
    with make_view() as view:
        for result in evaluate_model(stored, view.watch, benchmarks):
            view.unwatch(result.asset, result.partition)
            results.append(result)
    print(f"model: {stored.name}")
    for result in results:
        if (accuracy := read_manifest(result.folder).metadata.get("overall_accuracy")) is not None:
            print(f"{result.asset}: accuracy {accuracy:.3f}")
    print_metrics(read_metrics(stored.recipe, results))
    _print_benchmarks(stored.recipe, results)
    for uris in _pictures(results).values():
        print(*(f"image: {uri}" for uri in uris), sep="\n")
