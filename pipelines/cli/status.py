"""Implement `nextscale status`, which shows the state of a home's outputs from their manifests."""

from __future__ import annotations

import json
import posixpath
from collections import Counter
from dataclasses import asdict, replace
from datetime import timedelta
from typing import TYPE_CHECKING, Annotated, Any

import typer

from nextscale.pipelines.api.suggested_commands import command
from nextscale.pipelines.cli.arguments.options import HomeOption, JsonOption

if TYPE_CHECKING:
    from nextscale.assets.home.project import Project
    from nextscale.assets.home.running_jobs import RunningJob
    from nextscale.assets.planner.status import StageStatus
    from nextscale.pipelines.workspace.home import Workspace

ROOM_FOR_SIZES = 110
"""The minimum terminal width, in columns, to show files and bytes next to the counts."""

ROOM_FOR_REASONS = 150
"""The minimum terminal width, in columns, to also show why records were rejected."""


def status(
    home: HomeOption = None,
    as_json: JsonOption = False,
    texts: Annotated[
        bool,
        typer.Option(
            "--texts", help="Only count the curated texts that `curation.check_texts` would clean or reject."
        ),
    ] = False,
) -> None:
    """Show the state and record counts of every asset and partition in a home.

    The states are:

    - `fresh`: matches the current recipe and inputs
    - `outdated`: also matches them, but older code built it; it stays in use until `run --rebuild`
    - `stale`: built from other settings or inputs, which the command names
    - `missing`: never built
    - `failed`: built, but a check failed
    - `running`: being built now; shown with its progress and the time left

    The command also shows where the latest images are, and the step from which an interrupted training will
    resume. For each source, it shows how many files the last run read, and why it ignored others. Local
    sources are checked for added, removed, resized and replaced files.

    With `variants` or `seeds`, the table covers the first run, followed by the number of finished assets of
    every run. The command changes nothing.
    """
    from nextscale.assets.home.running_jobs import find_running_jobs
    from nextscale.assets.lineage.returned_records import describe_returned_records
    from nextscale.jobs.discovery.discover import inventories
    from nextscale.pipelines.api.announcements import describe_training_caveats, explain_stale_outputs
    from nextscale.pipelines.cli.formatting.metrics_table import print_metrics, read_metrics
    from nextscale.pipelines.workspace.data.correction_warnings import read_correction_warnings
    from nextscale.pipelines.workspace.data.dataset import count_datasets
    from nextscale.pipelines.workspace.home import resume
    from nextscale.pipelines.workspace.running import mark_running
    from nextscale.pipelines.workspace.source_changes import read_current_statuses

    workspace = resume(home)
    if texts:
        _print_text_counts(workspace, as_json)
        return
    project = workspace.project()
    outputs, changes = read_current_statuses(workspace)
    jobs = find_running_jobs(workspace.home)
    outputs = mark_running(outputs, jobs)
    rows = [(output, _read_output_details(project, output)) for output in outputs]
    sources = [
        (family, uri, summary)
        for family, (uri, summaries) in inventories(workspace.recipe, workspace.home).items()
        for summary in summaries
    ]
    metrics = read_metrics(workspace.recipe, (output for output, _ in rows))
    datasets = count_datasets(project, outputs)
    runs, warnings = _runs(workspace), read_correction_warnings(workspace)
    takedowns = (
        describe_returned_records(workspace.home, workspace.places()) if project.recipe.forgotten else []
    )
    if as_json:
        assets = [_as_json(output) | published for output, published in rows]
        files = [{"family": family, "inventory": uri} | one.model_dump() for family, uri, one in sources]
        about = {"home": workspace.home, "recipe": workspace.recipe.name, "changes": changes}
        contents: dict[str, Any] = {"assets": assets, "sources": files, "metrics": metrics, "runs": runs}
        contents["datasets"] = {family: asdict(one) for family, one in datasets.items()}
        contents |= {"correction_warnings": warnings} if warnings else {}
        contents |= {"takedown_warnings": takedowns} if takedowns else {}
        print(json.dumps(about | contents | {"running": [_job_as_json(job) for job in jobs]}))
        return
    first = f", run 1 of {len(runs)} ({_title(runs[0])})" if runs else ""
    print(f"{workspace.home}: recipe {workspace.recipe.name}{first}")
    _print_table(rows)
    for family, one in datasets.items():
        where = " and ".join(one.assets) + ("" if one.is_built else ", not up to date")
        print(f"dataset {family} ({where}): {one.describe()}")
    for family, _, summary in sources:
        print(*summary.lines(f"raw/{family} {summary.part}".strip()), sep="\n")
    for line in (*changes, *explain_stale_outputs(outputs), *describe_training_caveats(project, outputs)):
        print(line)
    for line in (*takedowns, *warnings):
        print(f"warning: {line}")
    if sources and datasets and not workspace.recipe.curation.check_texts:
        count = command(workspace.home, "status", "--texts")
        print(f"texts are not checked for refusals and other faults; to count them and turn this on: {count}")
    print_metrics(metrics)
    _print_runs(runs, workspace.home)
    if pictures := [uri for _, published in rows for uri in published["pictures"]]:
        print(f"{len(pictures):,} images; to view them: {command(workspace.home, 'up')}")
        print(f"the latest: {posixpath.dirname(pictures[-1])}")
    _print_unfinished(rows, jobs)


def _print_text_counts(workspace: Workspace, as_json: bool) -> None:
    """Print what the text checks find in the home's documents, and how to turn the checks on."""
    from nextscale.pipelines.workspace.data.unchecked_texts import count_faulty_texts

    counts = count_faulty_texts(workspace)
    if as_json:
        print(json.dumps(counts.as_json()))
        return
    print(*counts.describe(), sep="\n")
    if not workspace.recipe.curation.check_texts:
        run = command(workspace.home, "run", "--set", "curation.check_texts=true")
        print("A run judges the texts that its VLM wrote more strictly, and may find more.")
        print(f"To turn the checks on, which writes the documents again and may train again: {run}")


def _print_unfinished(rows: list[tuple[StageStatus, dict[str, Any]]], jobs: list[RunningJob]) -> None:
    """Print a line for each interrupted training and each running job, including other recipes' jobs."""
    from nextscale.infra.launching.job_progress import format_duration
    from nextscale.infra.system.terminal_text import printable
    from nextscale.pipelines.api.console import title
    from nextscale.pipelines.workspace.running import find_job

    for output, published in rows:
        if published["training"] and not find_job(output, jobs):
            print(f"{output.asset} {_describe(**published['training'])}")
    for job in jobs:
        is_own = any(find_job(output, [job]) for output, _ in rows)
        name = title(job.asset, job.partition) + ("" if is_own else " (with other settings)")
        progress = job.progress.describe() or f"started {format_duration(job.progress.seconds)} ago"
        print(printable(f"{name} is running: {progress}"))


def _job_as_json(job: RunningJob) -> dict[str, Any]:
    about = {"asset": job.asset, "partition": job.partition, "fingerprint": job.fingerprint}
    return about | asdict(job.progress) | {"seconds_left": job.progress.seconds_left}


def _as_json(output: StageStatus) -> dict[str, Any]:
    counts = output.counts.model_dump() if output.counts else None
    about = {"asset": output.asset, "partition": output.partition, "state": output.state}
    return {**about, "why": output.why or None, "folder": output.folder, "counts": counts}


def _print_table(rows: list[tuple[StageStatus, dict[str, Any]]]) -> None:
    from rich.markup import escape

    from nextscale.pipelines.api import console

    terminal = console.make_console()
    with_sizes, with_reasons = terminal.width >= ROOM_FOR_SIZES, terminal.width >= ROOM_FOR_REASONS
    numbers = (*console.COUNTS, *(("files", "bytes") if with_sizes else ()))
    table = console.start_table(("asset", "state"), numbers, ("why rejected",) if with_reasons else ())
    for output, published in rows:
        cells = console.count_cells(output.counts)
        if with_sizes:
            cells += [f"{published[name]:,}" if output.counts else "" for name in ("files", "bytes")]
        if with_reasons:
            cells.append(console.format_reasons(output.counts) if output.counts else "")
        table.add_row(escape(console.title(output.asset, output.partition)), output.state, *cells)
    terminal.print(table)
    states = Counter(output.state for output, _ in rows)
    print(", ".join(f"{count:,} {state}" for state, count in states.items()))


def _runs(workspace: Workspace) -> list[dict[str, Any]]:
    """Count the finished assets of each variant and seed, or return [] if the recipe has a single run."""
    if not workspace.recipe.has_several_runs:
        return []
    from nextscale.assets.graph import job_assets
    from nextscale.pipelines.workspace.recipes.variants import runs_of

    found = []
    for run in runs_of(workspace.recipe, workspace.home):
        places = replace(workspace, recipe=run.recipe).places()
        finished = {one.asset.key for one in places} - {one.asset.key for one in places if not one.manifest}
        counts = {"finished": len(finished), "assets": len(job_assets(run.recipe))}
        found.append({"variant": run.variant, "seed": run.recipe.training_seed} | counts)
    return found


def _print_runs(runs: list[dict[str, Any]], home: str) -> None:
    for number, run in enumerate(runs, 1):
        print(f"run {number} ({_title(run)}): {run['finished']:,} of {run['assets']:,} assets finished")
    if runs:
        print(f"to compare the runs: {command(home, 'compare')}")


def _title(run: dict[str, Any]) -> str:
    return f"{run['variant']}, seed {run['seed']}"


def _read_output_details(project: Project, output: StageStatus) -> dict[str, Any]:
    """Return an output's file count, size in bytes, preview images and, if unfinished, training progress."""
    from nextscale.infra.outputs.manifest import Output
    from nextscale.pipelines.workspace.running import find_standing

    folder = output.folder
    manifest = project.find_manifest(folder) if folder else None
    files = manifest.files if manifest else ()
    pictures = sorted(Output(folder).pictures().values()) if folder else []
    training = find_standing(output) if manifest is None else None
    return {
        "files": len(files),
        "bytes": sum(file.bytes for file in files),
        "pictures": pictures,
        "training": asdict(training) if training else None,
    }


def _describe(running: bool, step: int, steps: int | None, seconds_left: float | None, failed: bool) -> str:
    """Describe the progress of a training, such as `is running: step 40 of 120, 0:01:30 left`."""
    place = f"step {step:,}" + (f" of {steps:,}" if steps else "")
    if not running:
        ending = "has failed" if failed else "was interrupted"
        return f"{ending}; it continues from {place if step else 'the start'}"
    if not steps:
        return "is starting"
    left = f", {timedelta(seconds=round(seconds_left))} left" if seconds_left is not None else ""
    return f"is running: {place}{left}"
