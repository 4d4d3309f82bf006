"""Print the summary that ends `nextscale run` and `nextscale demo`: work done, results and next commands."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from rich.markup import escape

from nextscale.assets.graph import job_assets
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.evaluate.overview.settings import OVERVIEW
from nextscale.jobs.evaluate.tasks.settings import TASKS
from nextscale.pipelines.api.console import (
    make_console,
    start_table,
    title,
)
from nextscale.pipelines.api.suggested_commands import command, shorten_path
from nextscale.pipelines.cli.arguments.output_file import find_default_output
from nextscale.pipelines.cli.formatting.summary_counts import describe_counts, print_counts
from nextscale.pipelines.cli.formatting.summary_families import OWN_IMAGE
from nextscale.pipelines.cli.formatting.summary_held_out import (
    WatchedStage,
    describe_learning,
    describe_rises,
    read_watched_stages,
)
from nextscale.pipelines.cli.formatting.summary_model import TrainingSummary, last_trained, tokenizer_lines
from nextscale.pipelines.cli.formatting.summary_rewards import reward_lines
from nextscale.pipelines.workspace.recipes.fit_finetune import has_placeholder
from nextscale.pipelines.workspace.recipes.optional_trainings import find_optional_trainings

if TYPE_CHECKING:
    from nextscale.assets.job_asset import JobAsset
    from nextscale.pipelines.api.build import RunResult

_VLM_LIMITS = {
    "t2i/captioned": ("images", "curation.t2i.captions.max_asked"),
    "video/interleaved": ("clips", "curation.video.max_asked"),
}


def print_summary(made: RunResult, seconds: float, verbose: bool = False) -> None:
    """Print a run's summary: its duration, what the model has learnt, warnings and next commands.

    A run without a model has tables of record counts instead. The counts and metrics are left out if the run
    changed nothing. `verbose` always gives them in full.
    """
    assets = {asset.key: asset for asset in job_assets(made.recipe)}
    trained = last_trained(made)
    # A reused output has a nonzero time if it was checked again, which means that the user has returned to
    # earlier settings.
    is_news = verbose or made.made_by_others > 0 or any(one.seconds or not one.reused for one in made.outputs)
    print(_headline(made, seconds))
    is_brief = trained is not None and not verbose
    if is_news and not is_brief:
        if not made.broken:
            print_counts(made, assets.values(), verbose)
        _print_lines(_list_not_asked(made))
    gap = "\n" if is_news and trained else ""
    print(gap, end="")
    watched = read_watched_stages(made)
    if trained:
        _print_lines(_describe_model(made, trained, watched, is_news, verbose))
        if is_news and is_brief and not made.broken:
            _print_lines(describe_counts(made, assets.values()))
        if is_news and made.recipe.has_several_runs:
            _print_variants(made, trained.stage)
        _print_lines(describe_rises(made, watched, trained.prompt()))
    elif made.outputs:
        _print_lines(tokenizer_lines(made.outputs) if is_news else ())
        last = made.outputs[-1]
        _print_lines([f"output of {title(last.asset, last.partition)}: {shorten_path(last.folder)}"])
    for line in made.warnings:
        print(f"warning: {line}")
    if not made.broken:
        print(f"{gap}next:")
        for why, arguments in _next_steps(made, assets, trained, verbose):
            print(f"  {why + ':':<16}{command(made.home, *arguments)}")


def _print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        print(printable(line))


def _headline(made: RunResult, seconds: float) -> str:
    reused = sum(one.reused for one in made.outputs)
    computed, others = len(made.outputs) - reused, made.made_by_others
    if not (computed or others or made.broken):
        return f"nothing to do: everything already exists ({_outputs(reused)}; --verbose lists them)"
    more = f", {others:,} more computed for other variants and seeds" if others else ""
    return (
        f"{'records were lost; ended after' if made.broken else 'done in'} {_duration(seconds)}: "
        f"{_outputs(computed)} computed, {reused:,} reused{more} (--verbose lists them)"
    )


def _outputs(number: int) -> str:
    return f"{number:,} output{'s' * (number != 1)}"


def _duration(seconds: float) -> str:
    minutes, rest = divmod(round(seconds), 60)
    if minutes >= 60:
        return f"{minutes // 60:,} h {minutes % 60} min"
    return f"{minutes} min {rest} s" if minutes else f"{rest} s"


def _list_not_asked(made: RunResult) -> Iterator[str]:
    """Yield a line for each stage in which a limit has kept records from the VLM."""
    from nextscale.jobs.curate.asked_limit import NOT_ASKED

    for key, (noun, setting) in _VLM_LIMITS.items():
        manifests = (read_manifest(one.folder) for one in made.outputs if one.asset == key)
        if count := sum(one.metadata.get(NOT_ASKED, 0) for one in manifests):
            yield f"the VLM left out {count:,} {noun}, to save time. For more texts, raise {setting}"


def _describe_model(
    made: RunResult, trained: TrainingSummary, watched: list[WatchedStage], with_figures: bool, verbose: bool
) -> Iterator[str]:
    """Yield the summary's lines on what the model has learnt, on its images, and on its name and scores."""
    learnt = _describe_learnt(trained, watched, verbose) if with_figures else []
    rewards = list(reward_lines(made, trained.prompt(), verbose))
    yield from learnt
    yield from _list_images(trained, with_figures, verbose)
    yield f"model: {trained.name}{' (baseline, first seed)' * made.recipe.has_several_runs}"
    if with_figures:
        is_described = learnt if trained.stage in made.recipe.stages else rewards
        if verbose or not is_described:
            yield f"  {trained.describe_training()}"
        yield from (f"  {line}" for line in trained.list_scores())
    yield from rewards


def _describe_learnt(trained: TrainingSummary, watched: list[WatchedStage], verbose: bool) -> list[str]:
    """Return the lines on each task's accuracy, or else on the held-out losses. `verbose` gives both."""
    tasks = trained.describe_tasks()
    if tasks and not verbose:
        return tasks
    return [*tasks, *(trained.describe_families(verbose) or describe_learning(watched))]


def _list_images(trained: TrainingSummary, with_figures: bool, verbose: bool) -> Iterator[str]:
    """Yield the lines that name the one image that shows most of the model. `verbose` adds the samples.

    A summary `with_figures` has already named each family's sheet.
    """
    overview, tasks, samples = trained.find_image(OVERVIEW), trained.find_image(TASKS), trained.samples()
    if tasks:
        yield f"each task, before and after: {shorten_path(tasks)}"
    if overview:
        yield "a curated record and the model's result, for each kind of data:"
        yield f"  {shorten_path(overview)}"
    if samples and (verbose or not (overview or tasks)):
        yield f"samples: {shorten_path(samples)}"
    if not (overview or tasks or samples or with_figures) and (sheet := trained.find_sheet()):
        yield f"examples: {shorten_path(sheet)}"


def _print_variants(made: RunResult, stage: str) -> None:
    """Print a table with a row for each variant and the main metric of each asset of a training stage."""
    from nextscale.jobs.benchmarks.suite import OVERALL
    from nextscale.pipelines.workspace.home import Workspace
    from nextscale.pipelines.workspace.models.compared_metrics import Metric
    from nextscale.pipelines.workspace.models.comparison import compare

    found = compare(Workspace(made.home, made.recipe))
    main: dict[str, Metric] = {}
    for metric in found.metrics:
        is_main = metric.asset not in main or metric.name.partition(",")[0] == OVERALL
        if is_main and metric.asset.split("/")[1] == stage:
            main[metric.asset] = metric
    titles = [escape(printable(f"{key.rpartition('/')[2]}: {one.name}")) for key, one in main.items()]
    table = start_table(("variant",), (), titles)
    for name in found.variants:
        table.add_row(name, *(one.cell(name, len(found.seeds)) for one in main.values()))
    make_console().print(table)


def _next_steps(
    made: RunResult, assets: Mapping[str, JobAsset], trained: TrainingSummary | None, verbose: bool
) -> Iterator[tuple[str, list[str]]]:
    """Yield the commands to suggest after a run, each as a label and a list of arguments.

    They need no `--recipe` or `--set`, because the home now stores the recipe with all overrides. Only the
    model of an experiment must be named. With `verbose`, every task has a command, with a held-out image.
    """
    if made.is_experiment:
        if trained:
            yield "generate", ["generate", trained.prompt(), "--model", trained.name]
            yield "adopt it", ["adopt", trained.name]
        yield "web UI", ["up"]
        return
    if trained and made.recipe.has_several_runs:
        yield "compare runs", ["compare"]
    if trained:
        # By default, `generate` uses the last finished stage, which may not be this stage.
        stage = [] if trained.stage == made.recipe.trainings[-1] else ["--stage", trained.stage]
        # The path of a held-out image is long, so the brief command takes the result of the first command.
        image = None if verbose else str(find_default_output(".png")) if trained.samples() else OWN_IMAGE
        tasks = list(trained.list_task_commands(image))
        if not verbose:
            tasks = sorted(tasks, key=lambda task: "--text" in task[1])[:1]
        if trained.samples() or not tasks:
            yield "generate", ["generate", trained.prompt(), *stage]
        yield from tasks
        optional = find_optional_trainings(made.home)
        yield from ((f"add {name}", ["run", "--set", setting]) for name, setting in optional.items())
    elif any(one.asset == "t2i/captioned" for one in made.outputs) and not has_placeholder(made.recipe):
        yield "export data", ["export-dataset", "-o", "dataset"]
    yield "web UI", ["up"]
    if made.recipe.name == "demo":
        yield "your own data", ["run", "./data"]
    left = assets.keys() - {one.asset for one in made.outputs}
    # Only unpartitioned assets count: a partitioned asset with an empty source never has an output.
    if any(assets[key].partitioning == "none" for key in left):
        yield "run the rest", ["run"]
