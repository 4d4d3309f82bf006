"""Serve the Training page: what is running and queued, all trainings, and the current recipe's results."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Annotated, Any

from fastapi import APIRouter, Query, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.home.history.recipes import recipe_id
from nextscale.assets.home.running_jobs import find_running_jobs
from nextscale.assets.train.reward_changes import describe_variety, read_changes
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output, digest, read_table
from nextscale.jobs.common.training.reporting.progress import running_trainings
from nextscale.jobs.common.training.reporting.run_files import METRICS
from nextscale.jobs.evaluate.metrics_table import tabulate
from nextscale.jobs.reinforce.settings import COMPARISON
from nextscale.pipelines.pages.common.home_models import open_for_request
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.data.pictures import address
from nextscale.pipelines.pages.site import Here, Site
from nextscale.pipelines.pages.training.charts import describe_training
from nextscale.pipelines.pages.training.launch_form import fields_of
from nextscale.pipelines.pages.training.training_table import (
    MAX_COLUMNS,
    build_rows,
    choose_columns,
    filter_rows,
    sort_rows,
)
from nextscale.pipelines.pages.training.watching import Run, TrainingSnapshot, find_failed, folder_of
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.current import find_current_model
from nextscale.pipelines.workspace.models.labels import get_title, read_labels
from nextscale.pipelines.workspace.models.resolve import stored_models

PAGE = 24
"""The number of prompts on one page of the table of samples."""

Typed = Annotated[str, Query(max_length=200)]

routes = APIRouter()


@routes.get("/training")
def training(
    site: Here,
    page: Annotated[int, Query(ge=1)] = 1,
    stage: str = "",
    words: Typed = "",
    sort: Typed = "-date",
    run: Annotated[Run | None, Query()] = None,
) -> Response:
    """Render the Training page: the queue, all trainings, a stage's launch form, metrics, and samples.

    If no training is running, the top panel shows the training `run`, or else the latest one.
    """
    home = site.home.look()
    names = home.project.recipe.trainings
    strips: dict[str, dict[tuple[str, int | None], Any]] = defaultdict(dict)
    steps: dict[tuple[str, int | None], None] = {}
    for name in names:
        for row, url in read_fixed_samples(home, name):
            step = name, row.get("step")  # A table without `step` has only the final model's images.
            steps[step] = None
            strips[row["prompt"]].setdefault(step, (url, row["passed"]))
    longest_first = sorted(strips.items(), key=lambda pair: -len(pair[1]))
    base = resume(site.home.uri).recipe
    forms = list(base.stages)
    stage = stage if stage in forms else next(reversed(forms), "")
    table = _build_table(site, words, sort)
    latest = [one.model.place.folder for one in sort_rows(table["every"], "-date")[:1]]
    return site.page(
        "training",
        activity=_read_activity(site, [folder_of(site, run)] if run else latest),
        table=table,
        forms=forms,
        stage=stage,
        fields=fields_of(base, stage) if stage else {},
        stages=[home.stages[f"training/{name}"] for name in names],
        metrics=_metrics(home),
        rewards=_rewards(home),
        steps=list(steps),
        stale_samples=[
            name
            for name in dict.fromkeys(name for name, _ in steps)
            if home.stages[f"evaluation/{name}/fixed_prompts"].is_superseded
        ],
        strips=longest_first[(page - 1) * PAGE :][:PAGE],
        page=page,
        pages=-(-len(strips) // PAGE),
    )


def read_fixed_samples(home: Snapshot, stage: str) -> list[tuple[dict[str, Any], str]]:
    """Return the scores and the URL of the first sample for each fixed prompt and checkpoint of a stage."""
    if (made := home.find(f"evaluation/{stage}/fixed_prompts", None)) is None:
        return []
    columns = ["prompt", "step", "sample", "passed", "path"]
    rows = read_table(storage.join(made.folder, "data/scores.parquet"), columns).to_pylist()
    return [(row, address("file", made, path=row["path"])) for row in rows if row["sample"] == 0]


@routes.get("/training/activity")
def show_activity(site: Here, seen: str = "", run: Annotated[Run | None, Query()] = None) -> Response:
    """Render the running trainings and the queue, or respond with 204 if the version `seen` is current.

    If no training is running, the page keeps the chart of the training `run`, which it has shown last.
    """
    activity = _read_activity(site, [folder_of(site, run)] if run else [])
    if seen == activity["version"]:
        return Response(status_code=204)
    response = site.page("activity", activity=activity)
    if not activity["is_busy"]:
        response.headers["HX-Trigger"] = "idle"  # Refresh the launch preview: its assets may exist by now.
    return response


@routes.get("/training/all")
def trainings(
    site: Here, seen: str = "", recipe: str = "", words: Typed = "", sort: Typed = "-date"
) -> Response:
    """Render the fragment with the table of all trainings, which the page polls.

    The response is a 204 if the version `seen` is current. It reloads the page if the home is idle and its
    `recipe` has changed, because the launch form and the metrics belong to the recipe.
    """
    table = _build_table(site, words, sort)
    if recipe not in ("", table["recipe"]) and not _read_activity(site)["is_busy"]:
        return Response(headers={"HX-Refresh": "true"})
    if seen == table["version"]:
        return Response(status_code=204)
    return site.page("trainings", table=table | {"recipe": recipe or table["recipe"]})


def _read_activity(site: Site, latest: Sequence[str] = ()) -> dict[str, Any]:
    """Read the queue and the running trainings. If none runs, the folders in `latest` are shown instead."""
    labels, queue = read_labels(site.home.uri), site.commands.queue.read_or_empty()
    running = running_trainings(site.home.uri)
    snapshots = (TrainingSnapshot(one, get_title(one, labels)) for one in running or latest)
    shown = [
        (one, describe_training(one.folder, only_loss=True))
        for one in snapshots
        if one.standing or storage.exists(storage.join(one.folder, METRICS))  # It may have been removed.
    ]
    told = None if site.read_only else site.commands.told()
    jobs = [] if running else find_running_jobs(site.home.uri)
    return {
        "jobs": jobs,
        "running": running,
        "shown": shown,
        "queue": queue,
        "told": told,
        "is_busy": bool(running) or site.commands.is_busy() or any(one.state == "waiting" for one in queue),
        "version": digest(
            repr(
                [
                    queue,
                    told,
                    jobs,
                    [(one, one.standing, one.losses, one.failed_checks, charts) for one, charts in shown],
                ]
            )
        )[:16],
    }


def _build_table(site: Site, words: str, sort: str) -> dict[str, Any]:
    home, continued = site.home.look(), site.commands.queue.list_continued()
    models = stored_models(open_for_request(home))
    every = build_rows(models[::-1], read_labels(home.project.home), find_current_model(models))
    rows = sort_rows(filter_rows(every, words), sort)
    columns = choose_columns(rows)
    every_failed = find_failed(home.project.home, {one.place.folder for one in models})
    failed = [
        one
        for one in every_failed
        if all(word in f"{one.title} {one.model} failed".casefold() for word in words.casefold().split())
    ]
    shown = [
        (
            row.model.name,
            row.label,
            row.state,
            row.failed_checks,
            row.model.name in continued,
            row.step,
            row.losses,
            row.is_best,
            row.is_current,
            row.model.stored.is_current,
        )
        for row in rows
    ]
    return {
        "every": every,
        "rows": rows,
        "failed": failed,
        "total": len(every) + len(every_failed),
        "columns": columns[:MAX_COLUMNS],
        "hidden": len(columns[MAX_COLUMNS:]),
        "words": words,
        "sort": sort,
        "recipe": recipe_id(home.project.recipe),
        "version": digest(repr([shown, len(every), every_failed, words, sort]))[:16],
    }


def _metrics(home: Snapshot) -> list[dict[str, Any]]:
    """Return the table of generation metrics and the image URLs of each stage that was evaluated."""
    recipe = home.project.recipe
    found = {name: home.find(f"evaluation/{name}/metrics", None) for name in recipe.trainings}
    return [
        {
            "stage": name,
            "stale": home.stages[made.asset.key].is_superseded,
            "table": tabulate(made.manifest.metadata),
            "sheets": {one: address("cover", made, name=one) for one in Output(made.folder).pictures()},
        }
        for name, made in found.items()
        if made and recipe.metrics
    ]


def _rewards(home: Snapshot) -> dict[str, Any] | None:
    """Return each reward's change by GRPO and the URLs of the sheets, or None if they were not compared."""
    section = home.project.recipe.reinforcement
    if not (section and section.compare and (made := home.find(COMPARISON, None))):
        return None
    return {
        "stale": home.stages[COMPARISON].is_superseded,
        "changes": read_changes(made.manifest),
        "variety": describe_variety(made.manifest),
        "sheets": {one: address("cover", made, name=one) for one in Output(made.folder).pictures()},
    }


@routes.post("/curves")
def curves(site: Here) -> Response:
    """Start TensorBoard if necessary, and redirect to it."""
    return RedirectResponse(site.commands.tensorboard(), 303)
