"""`nextscale status`: the contents of a home, read from its manifests."""

from __future__ import annotations

import json
import posixpath
import shlex
from collections import Counter
from dataclasses import asdict
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from nextscale.pipelines.cli.options import HomeOption, JsonOption

if TYPE_CHECKING:
    from nextscale.assets.home.project import Project
    from nextscale.assets.planner._status import StageStatus

ROOM_FOR_SIZES = 110
"""Minimum terminal width, in columns, to show files and bytes next to the counts."""

ROOM_FOR_REASONS = 150
"""Minimum terminal width, in columns, to also show why records were rejected."""


def status(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Show the state and counts of every asset and partition, and where the latest images are.

    `fresh` matches the current recipe and inputs. So does `outdated`, but older code made it: it stays in use
    until `run --rebuild`. `stale` was built from other settings or inputs, which are named, and `missing` was
    never built. For a training that runs, it tells the time left; for one that was interrupted, where it
    continues. For each source, it tells how many files were read, and why others were ignored, as of the last
    run. This only reads the home: it does not check the sources for new files.
    """
    from rich.markup import escape

    from nextscale.jobs.sources.discover import inventories
    from nextscale.pipelines.api._announce import cautions, explain
    from nextscale.pipelines.api.console import (
        COUNTS,
        count_cells,
        format_reasons,
        make_console,
        start_table,
        title,
    )
    from nextscale.pipelines.cli._metrics import print_metrics, read_metrics
    from nextscale.pipelines.workspace.home import resume

    workspace = resume(home)
    project = workspace.project()
    rows = [(output, _published(project, output)) for output in workspace.statuses()]
    sources = [
        (family, uri, summary)
        for family, (uri, summaries) in inventories(workspace.recipe, workspace.home).items()
        for summary in summaries
    ]
    metrics = read_metrics(workspace.recipe, (output for output, _ in rows))
    if as_json:
        assets = [
            {
                "asset": output.asset,
                "partition": output.partition,
                "state": output.state,
                "why": output.why or None,
                "folder": output.folder,
                "counts": output.counts.model_dump() if output.counts else None,
            }
            | published
            for output, published in rows
        ]
        files = [{"family": family, "inventory": uri} | one.model_dump() for family, uri, one in sources]
        about = {"home": workspace.home, "recipe": workspace.recipe.name}
        print(json.dumps(about | {"assets": assets, "sources": files, "metrics": metrics}))
        return
    console = make_console()
    with_sizes, with_reasons = console.width >= ROOM_FOR_SIZES, console.width >= ROOM_FOR_REASONS
    numbers = (*COUNTS, *(("files", "bytes") if with_sizes else ()))
    table = start_table(("asset", "state"), numbers, ("why rejected",) if with_reasons else ())
    for output, published in rows:
        cells = count_cells(output.counts)
        if with_sizes:
            cells += [f"{published[name]:,}" if output.counts else "" for name in ("files", "bytes")]
        if with_reasons:
            cells.append(format_reasons(output.counts) if output.counts else "")
        table.add_row(escape(title(output.asset, output.partition)), output.state, *cells)
    print(f"{workspace.home}: recipe {workspace.recipe.name}")
    console.print(table)
    states = Counter(output.state for output, _ in rows)
    print(", ".join(f"{count:,} {state}" for state, count in states.items()))
    for family, _, summary in sources:
        print(*summary.lines(f"raw/{family} {summary.part}".strip()), sep="\n")
    outputs = [output for output, _ in rows]
    for line in (*explain(outputs), *cautions(project, outputs)):
        print(line)
    for output, published in rows:
        if published["training"]:
            print(f"{output.asset} {_describe(**published['training'])}")
    print_metrics(metrics)
    if pictures := [uri for _, published in rows for uri in published["pictures"]]:
        print(f"{len(pictures):,} pictures; to view them: nextscale up --home {shlex.quote(workspace.home)}")
        print(f"the latest: {posixpath.dirname(pictures[-1])}")


def _published(project: Project, output: StageStatus) -> dict[str, Any]:
    """Number and size of an output's files, its pictures, and where it stands if it is a training that has
    begun and not finished."""
    from nextscale.infra.manifest import Output
    from nextscale.jobs.train.progress import read_standing

    folder = output.folder
    manifest = project.find_manifest(folder) if folder else None
    files = manifest.files if manifest else ()
    pictures = sorted(Output(folder).pictures().values()) if folder else []
    is_training = output.asset.startswith(("training/", "tokenizer/", "diffusion/"))
    training = read_standing(folder) if folder and is_training and manifest is None else None
    return {
        "files": len(files),
        "bytes": sum(file.bytes for file in files),
        "pictures": pictures,
        "training": asdict(training) if training else None,
    }


def _describe(running: bool, step: int, steps: int | None, seconds_left: float | None) -> str:
    """Where a training stands, in words."""
    place = f"step {step:,}" + (f" of {steps:,}" if steps else "")
    if not running:
        return f"was interrupted; it continues from {place if step else 'the start'}"
    if not steps:
        return "is starting"
    left = f", {timedelta(seconds=round(seconds_left))} left" if seconds_left is not None else ""
    return f"is running: {place}{left}"
