"""Serve the Overview page, which shows every asset and the running jobs, and the page of each asset."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import Annotated, Any

import dagster as dg
from fastapi import APIRouter, Form, HTTPException, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.execution.killed import end_killed_runs
from nextscale.assets.home.corrections import read_corrections
from nextscale.assets.home.locate import raw_family
from nextscale.assets.home.previews import open_previews
from nextscale.assets.home.running_jobs import find_running_jobs
from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.training.reporting.progress import read_standing
from nextscale.jobs.common.training.reporting.run_files import name_of
from nextscale.pipelines.pages.common.home_models import open_for_request
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot, Stage
from nextscale.pipelines.pages.data.add_data import is_empty, start
from nextscale.pipelines.pages.data.thresholds import limits_of
from nextscale.pipelines.pages.overview.overview_images import choose_shown_stages
from nextscale.pipelines.pages.overview.pipeline_steps import StepName, list_steps
from nextscale.pipelines.pages.overview.schedules import read_triggers
from nextscale.pipelines.pages.site import Here, Site, link
from nextscale.pipelines.pages.training.charts import describe_training
from nextscale.pipelines.pages.training.queue_entry import QueueEntry
from nextscale.pipelines.pages.training.watching import TrainingSnapshot
from nextscale.pipelines.workspace.data.flows import describe_forgotten, find_flows
from nextscale.pipelines.workspace.models.current import FILE as CHOICE
from nextscale.pipelines.workspace.models.current import find_current_model
from nextscale.pipelines.workspace.models.labels import get_title, read_labels
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.series import with_end_values

PARTS = ("Curation", "Tokens", "Training", "Benchmarks")

FIRST = ("kept", "captioned", "documents", "samples", "reconstruct", "decoded", "before", "loss")
"""The name prefixes of the most informative preview images, which are shown first."""

_ACTIVE = [dg.DagsterRunStatus.QUEUED, dg.DagsterRunStatus.STARTING, dg.DagsterRunStatus.STARTED]
_NO_PICTURE = '<svg xmlns="http://www.w3.org/2000/svg" width="1" height="1"/>'

routes = APIRouter()


@routes.get("/")
def overview(site: Here, seen: str = "") -> Response:
    """Render the Overview page, with the next action, the pipeline, and every asset's state and counts.

    An empty home gets the Add data page instead. The page polls this route with the version that it has
    `seen`, and gets a 204 if nothing has changed.
    """
    home = site.home.look()
    activity = _activity(site, home)
    if is_empty(home) and not (
        seen or site.read_only or any(activity[one] for one in ("runs", "told", "queue"))
    ):
        return start(site)
    forgotten = describe_forgotten(site.home.uri)
    choice = storage.find_bytes(storage.join(site.home.uri, CHOICE))
    version = digest([home.version, repr([activity, home.inventories, choice]), forgotten])[:16]
    if seen == version:
        return Response(status_code=204)
    counts = {key: stage.counts for key, stage in home.stages.items() if stage.outputs}
    flows = [(one, one.tally(counts)) for one in find_flows(stage.asset for stage in home.stages.values())]
    shown = {
        family: (stage, digest([family, [one.content for one in stage.outputs.values()], forgotten])[:16])
        for family, stage in choose_shown_stages(home).items()
    }
    return site.page(
        "overview",
        home=home,
        steps=list_steps(home),
        current=_find_current(home),
        shown=shown,
        families=SPECS,
        lanes=_group_into_lanes(home),
        flows=flows,
        forgotten=forgotten,
        version=version,
        **activity,
    )


def _find_current(home: Snapshot) -> dict[str, Any] | None:
    """Return the current model's name, title, number of steps and staleness, or None if there is none."""
    # The Training page reports a damaged file of choices or labels, which must not hide the pipeline.
    with suppress(UserError):
        if model := find_current_model(stored_models(open_for_request(home))):
            assert model.place.manifest is not None
            steps = model.place.manifest.metadata.get("steps", 0)
            return {
                "name": model.name,
                "title": model.title,
                "steps": steps,
                "is_stale": not model.stored.is_current,
            }
    return None


def _group_into_lanes(home: Snapshot) -> dict[str, dict[str, list[Stage]]]:
    """Group a home's assets by their part of the pipeline, and then by family or training stage."""
    lanes: dict[str, dict[str, list[Stage]]] = {part: defaultdict(list) for part in PARTS}
    for stage in home.stages.values():
        first, second, *_ = stage.key.split("/")
        if stage.family:
            lanes["Curation"][stage.family].append(stage)
        elif stage.asset.group == "benchmarks":
            lanes["Benchmarks"][stage.key.rpartition("/")[2]].append(stage)
        elif stage.asset.group == "diffusion":
            lanes["Tokens"]["diffusion"].append(stage)
        elif first in ("tokens", "used") or "tokenizer" in (first, second):
            lanes["Tokens"]["tokenizer" if "tokenizer" in (first, second) else "tokens"].append(stage)
        else:
            lanes["Training"][second].append(stage)
    return lanes


def _activity(site: Site, home: Snapshot) -> dict[str, Any]:
    instance = site.home.instance
    end_killed_runs(instance)
    runs = instance.get_runs(dg.RunsFilter(statuses=_ACTIVE), limit=10)
    unfinished = [
        (status.asset, read_standing(status.folder))
        for stage in home.stages.values()
        for status in stage.statuses
        if stage.key.startswith(("training/", "tokenizer/", "diffusion/"))
        and status.folder
        and not status.counts
    ]
    steps = (step for run in runs for step in instance.get_run_step_stats(run.run_id))
    return {
        "runs": [(run.run_id, run.job_name, run.status.value.lower()) for run in runs],
        "running": sorted(step.step_key.replace("__", "/") for step in steps if step.end_time is None),
        "corrections": _count_unapplied_corrections(site),
        "jobs": find_running_jobs(site.home.uri),
        "trainings": [(key, standing) for key, standing in unfinished if standing],
        "told": None if site.read_only else site.commands.told(),
        "queue": [
            one for one in site.commands.queue.read_or_empty() if one.state not in ("running", "stopping")
        ],
        "triggers": read_triggers(instance, home.project.recipe),
    }


def _count_unapplied_corrections(site: Site) -> int:
    try:
        return len(read_corrections(site.home.uri).unapplied)
    except UserError:  # Every page has a notice about the damaged file.
        return 0


@routes.post("/run")
def run(
    site: Here, select: Annotated[str, Form()] = "", step: Annotated[StepName | None, Form()] = None
) -> Response:
    """Queue `nextscale run` for one asset or one step of the pipeline with its inputs, or for everything."""
    target = select and site.home.look().stage(select).key
    if step:
        if (found := list_steps(site.home.look()).get(step)) is None:
            raise HTTPException(404, f"The recipe has no {step}.")
        target = found.selection
    site.commands.queue.submit([QueueEntry(action="build", target=target)])
    return RedirectResponse("/", 303)


@routes.post("/stop")
def stop(site: Here) -> Response:
    """Interrupt the command that was started from the web UI."""
    site.commands.stop()
    return RedirectResponse("/", 303)


@routes.post("/dismiss")
def dismiss(site: Here) -> Response:
    """Stop showing the command that has ended last."""
    site.commands.dismiss()
    return RedirectResponse("/", 303)


@routes.get("/assets/{key:path}")
def asset(site: Here, key: str, drop: str = "") -> Response:
    """Render an asset's page, with its preview images, counts and statistics."""
    if family := raw_family(key):
        return RedirectResponse(link("/data", family=family))
    stage = site.home.look().stage(key)
    made = stage.chosen(drop)[0] if stage.outputs else None
    pictures = list(_pictures(made, site)) if made else []
    trainings = [one.folder for one in stage.statuses if one.folder and stage.asset.is_training]
    labels = read_labels(site.home.uri)
    begun = (TrainingSnapshot(folder, get_title(folder, labels)) for folder in trainings)
    watched = next((one for one in begun if one.standing), None)
    return site.page(
        "asset",
        stage=stage,
        made=made,
        pictures=pictures,
        statistics=with_end_values(made.folder, made.manifest.metadata) if made else {},
        has_limits=bool(limits_of(stage)),
        watched=watched,
        charts=describe_training(watched.folder, only_loss=True) if watched else {},
        model=name_of(made.folder) if made and stage.asset.group == "training" else None,
    )


@routes.get("/cover/{key:path}")
def cover(site: Here, key: str, drop: str = "", name: str = "") -> Response:
    """Return one of an asset's preview images by name.

    Without a name, return the most informative image, which Dagster's UI embeds.
    """
    stage = site.home.look().stages.get(key)
    pictures = _pictures(stage.chosen(drop)[0], site) if stage and stage.outputs else {}
    if uri := pictures.get(name or next(iter(pictures), "")):
        return Response(
            storage.read_bytes(uri), media_type="image/webp" if uri.endswith("webp") else "image/png"
        )
    if name:
        raise HTTPException(404, "There is no such image.")
    return Response(_NO_PICTURE, media_type="image/svg+xml")


def _pictures(made: Made, site: Site) -> dict[str, str]:
    previews = open_previews(site.home.look().project, made.asset, made.folder)
    return dict(sorted(previews.items(), key=lambda pair: not pair[0].startswith(FIRST)))
