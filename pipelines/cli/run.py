"""Implement `nextscale run` and `nextscale demo`, which build all or some of a recipe's assets."""

from __future__ import annotations

import json
import time
from contextlib import nullcontext
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

import nextscale
from nextscale.pipelines.cli.arguments.options import (
    FitOption,
    FolderArgument,
    FolderFamilyOption,
    HomeOption,
    JsonOption,
    RecipeOption,
    SetOption,
    UnsetOption,
    apply_folder,
)
from nextscale.pipelines.cli.compare import _print_comparison

if TYPE_CHECKING:
    from collections.abc import Sequence

    from nextscale.assets.planner.plan import StageResult
    from nextscale.jobs.recipe import Recipe
    from nextscale.pipelines.api.build import RunResult
    from nextscale.pipelines.workspace.models.comparison import Comparison

EVALUATION, TRAINING = "evaluation/", "training/"

FROM_SCRATCH = [
    "tokenizer={preset: scenes, level: demo, workers: 1, threads: 2, batch_size: 16}",
    "tokenizer.losses={perceptual: 0}",
    "tokenizer.semantic={steps: 150, batch_size: 64, learning_rate: 4e-3, threads: 2, side: 32}",
    "tokenizer.pixel={steps: 800, learning_rate: 1e-3, warmup_steps: 20}",
    "tokenizer.joint={steps: 200, learning_rate: 5e-4, warmup_steps: 20}",
    # Only the videos show a shape away from the centre.
    "tokenizer.decoder={steps: 400, learning_rate: 1e-3, warmup_steps: 20, extra_families: [video]}",
]
"""The overrides that make the demo train its own image tokenizer, for `--from-scratch`."""

_VerboseOption = Annotated[
    bool,
    typer.Option(
        "--verbose",
        "-v",
        help="List every output, loss, score and image before the summary, even if nothing is rebuilt.",
    ),
]
ExperimentOption = Annotated[
    bool,
    typer.Option(
        "--experiment",
        help="Leave the home's recipe and its current model as they are. `nextscale adopt` takes over the "
        "settings later.",
    ),
]
AdoptOption = Annotated[
    bool,
    typer.Option("--adopt", help="Run as an experiment, and store its recipe in the home if it succeeds."),
]


def run(
    recipe: RecipeOption = None,
    settings: SetOption = None,
    select: Annotated[
        str | None,
        typer.Option(
            "--select",
            help="Build only these assets and their inputs: a key (`t2i/captioned`), a pattern (`packs/*`), "
            "a group (`group:curation_t2i`), or several separated by commas. `key+` adds everything "
            "downstream.",
            metavar="SELECTION",
        ),
    ] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
    rebuild: Annotated[
        str | None,
        typer.Option(
            "--rebuild",
            help="Recompute these assets if older code built them, or if they are frozen and their data has "
            "changed. Same syntax as `--select`. The old outputs stay in the home.",
            metavar="SELECTION",
        ),
    ] = None,
    fit: FitOption = None,
    verbose: _VerboseOption = False,
    name: Annotated[
        str | None,
        typer.Option(help="A name for the run's last training, which works wherever a model is named."),
    ] = None,
    note: Annotated[str | None, typer.Option(help="A note on the run's last training.")] = None,
    unset: UnsetOption = None,
    experiment: ExperimentOption = False,
    adopt: AdoptOption = False,
    folder: FolderArgument = None,
    family: FolderFamilyOption = None,
    limit: Annotated[
        int | None,
        typer.Option(
            min=1,
            help="Run a trial: the first N records of each source go through every step, with three steps of "
            "each training. It is written to the home's subfolder `trial`, and changes nothing else.",
            metavar="N",
        ),
    ] = None,
) -> None:
    """Train on a folder of data, or run a recipe's pipeline. Only missing or stale outputs are built.

    With a folder, the command first prints what it has recognised there, and then does what
    `nextscale inspect` proposes. Your other options win. A home that reads the folder already continues with
    its own recipe and settings.

    Finished outputs are reused. The home stores the recipe, and `up`, `status` and `generate` use it from
    then on. If the recipe has `variants` or `seeds`, all of them are run and then compared. The command ends
    with a short summary and suggests what to run next.

    Examples:

    - `nextscale run ./data`: train on the photos, edits, subjects, videos, pages and texts in this folder
    - `nextscale run ./data --limit 200`: try the whole pipeline on 200 records of each source
    - `nextscale run ./drawings --recipe folder`: the same, with a recipe of your choice
    - `nextscale run --recipe unified --set sources.edit.uri=./edits --set sources.video.uri=./videos`
    - `nextscale run --fit 128`: train on the same images at 128 pixels, instead of the automatic size
    - `nextscale run --recipe my.yaml --select group:curation_t2i --home s3://bucket/project`
    - `nextscale run ./holiday --recipe photos --set stages.pretrain.steps=500`
    - `nextscale run --recipe demo --set stages.sft.learning_rate=1e-4 --name low-rate`
    - `nextscale run --unset stages.STAGE.steps`: go back to the steps of the recipe or its fit
    - `nextscale run --rebuild training/sft+`: after an upgrade, train this stage with the corrected code
    - `nextscale run --rebuild 'tokenizer/*'`: fit the frozen tokenizer to the current data, and retrain
    """
    recipe, settings = apply_folder(folder, family, recipe, home, settings)
    project = nextscale.Project(recipe, home, settings, fit=fit, unset=unset or ())
    _run(
        project,
        verbose,
        as_json,
        select,
        rebuild=rebuild,
        name=name,
        note=note,
        experiment=experiment,
        adopt=adopt,
        limit=limit,
    )


def demo(
    home: HomeOption = None,
    settings: SetOption = None,
    from_scratch: Annotated[
        bool,
        typer.Option(
            "--from-scratch",
            help="Also train the image tokenizer, instead of using the one that comes with nextscale.",
        ),
    ] = False,
    verbose: _VerboseOption = False,
) -> None:
    """Train a new model through the whole pipeline, in minutes on two cores and without downloads.

    The demo generates 32x32 images of coloured shapes, with edits, subject pairs and videos, and curates
    them. It extracts and packs their tokens, and trains a transformer with the paper's architecture from
    random weights. It then scores every task from the pixels, before and after this training.

    The image tokenizer is that of the shipped model `builtin`. If the demo is interrupted, run it again to
    continue. A second run recomputes nothing.
    """
    from nextscale.pipelines.api.views.lines import brief_lines

    overrides = [*(FROM_SCRATCH if from_scratch else []), *(settings or [])]
    with nullcontext() if verbose else brief_lines():
        _run(nextscale.Project("demo", home, overrides), verbose)


def _run(
    project: nextscale.Project,
    verbose: bool,
    as_json: bool = False,
    select: str | None = None,
    **options: Any,
) -> None:
    from nextscale.pipelines.api.console import stdout_to_stderr

    began = time.monotonic()
    with stdout_to_stderr():
        made = project.build(select, **options)
    if as_json:
        print(json.dumps(_to_json(made)))
    else:
        from nextscale.pipelines.cli.formatting.summary import print_summary

        if verbose:
            _print_everything(made)
        print_summary(made, time.monotonic() - began, verbose)
    made.require_whole()


def _print_everything(made: RunResult) -> None:
    from nextscale.pipelines.api.console import make_console, stage_table
    from nextscale.pipelines.cli.formatting.metrics_table import print_metrics, read_metrics

    results = made.outputs
    make_console().print(stage_table(results))
    _print_losses(results)
    print_metrics(read_metrics(made.recipe, results))
    _print_benchmarks(made.recipe, results)
    if made.recipe.has_several_runs:
        _print_comparison(_build_comparison(made))
    for uris in _pictures(_evaluations(results)).values():
        print(*(f"image: {uri}" for uri in uris), sep="\n")
    print()


def _build_comparison(made: RunResult) -> Comparison:
    from nextscale.pipelines.workspace.home import Workspace
    from nextscale.pipelines.workspace.models.comparison import compare

    return compare(Workspace(made.home, made.recipe))


LOSSES = {"loss": "loss", "text": "loss/text", "layout": "loss/scale_1", "held out": "loss/held_out"}
"""The metric behind each column of the table of losses. The coarsest scale decides an image's layout."""


def _losses(results: Sequence[StageResult]) -> dict[str, dict[str, dict[str, float]]]:
    """Read the mean losses that each training stage's manifest stores, by asset key, for `--json`."""
    from nextscale.infra.outputs.manifest import read_manifest

    trained = [result for result in results if result.asset.startswith(TRAINING)]
    found = {result.asset: read_manifest(result.folder).metadata for result in trained}
    return {asset: {when: figures[when] for when in ("first", "last")} for asset, figures in found.items()}


def _print_losses(results: Sequence[StageResult]) -> None:
    """Print a table with the losses of each trained stage, at its start and end."""
    from nextscale.infra.outputs.manifest import read_manifest
    from nextscale.jobs.reinforce.settings import NAME as RL
    from nextscale.pipelines.api.console import make_console, start_table
    from nextscale.pipelines.workspace.models.series import with_end_values

    table = start_table(("nats per token, from first to last steps",), tuple(LOSSES))
    for asset, folder in {one.asset: one.folder for one in results if one.asset.startswith(TRAINING)}.items():
        means = with_end_values(folder, read_manifest(folder).metadata)
        ends = [[means[when].get(name) for when in ("first", "last")] for name in LOSSES.values()]
        cells = (" to ".join(f"{value:.2f}" for value in pair if value is not None) for pair in ends)
        if asset != TRAINING + RL:  # The RL loss is not a log-likelihood.
            table.add_row(asset.removeprefix(TRAINING), *cells)
    if table.row_count:
        make_console().print(table)


def _print_benchmarks(recipe: Recipe, results: Sequence[StageResult]) -> None:
    """Print each benchmark's report for the last training stage that it evaluated."""
    from rich.markdown import Markdown

    from nextscale.infra.files import storage
    from nextscale.pipelines.api.console import make_console

    last = {
        result.asset.split("/", 2)[-1]: result.folder
        for result in _evaluations(results)
        if result.asset.count("/") == 2
    }
    for folder in (last[name] for name in recipe.benchmarks if name in last):
        make_console().print(
            Markdown("#" + storage.read_bytes(storage.join(folder, "data/report.md")).decode())
        )


def _evaluations(results: Sequence[StageResult]) -> list[StageResult]:
    return [result for result in results if result.asset.startswith(EVALUATION)]


def _pictures(results: Sequence[StageResult]) -> dict[str, list[str]]:
    """Return the URIs of the preview images of each asset that has any, by asset key."""
    from nextscale.infra.outputs.manifest import Output

    found = {result.asset: sorted(Output(result.folder).pictures().values()) for result in results}
    return {asset: uris for asset, uris in found.items() if uris}


def _to_json(made: RunResult) -> dict[str, Any]:
    from nextscale.infra.outputs.manifest import read_manifest

    results = made.outputs
    return {
        "home": made.home,
        "recipe": made.recipe.name,
        "assets": [asdict(result) | {"counts": result.counts.model_dump()} for result in results],
        "conserved": not made.broken,
        "broken": made.broken,
        "figures": {r.asset: read_manifest(r.folder).metadata for r in _evaluations(results)},
        "losses": _losses(results),
        "pictures": _pictures(results),
        "warnings": made.warnings,
    } | ({"comparison": _build_comparison(made).as_json()} if made.recipe.has_several_runs else {})
