"""Serve the routes that launch, queue, stop, continue, adopt, label and export trainings from the web UI.

Launching, continuing and exporting each start the `nextscale` command that a user would type.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Annotated, Literal

from fastapi import APIRouter, Depends, Form, Request, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.graph import job_assets
from nextscale.assets.selection import select
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.train.progress import running_trainings
from nextscale.jobs.train.stopping import ask_to_stop
from nextscale.pipelines.cli.arguments.output_file import require_new_folder
from nextscale.pipelines.pages.common.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.data.thresholds import _form
from nextscale.pipelines.pages.site import Here, link
from nextscale.pipelines.pages.training.launch_form import read_sweep
from nextscale.pipelines.pages.training.launch_request import Hyperparameters, LaunchRequest
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.models.comparison import Variant
from nextscale.pipelines.workspace.models.experiments import is_experiment
from nextscale.pipelines.workspace.models.retrain import archive_recipe, prepare_continuation, selection_of
from nextscale.pipelines.workspace.recipes.variants import differences
from nextscale.pipelines.workspace.work_estimate import duration, estimate_seconds

Fields = Annotated[dict[str, str], Depends(_form)]

routes = APIRouter(prefix="/training")


@routes.get("/plan")
def plan(request: Request, site: Here) -> Response:
    """Render a preview of a launch: the changed settings, the assets to reuse and build, and the time.

    For a sweep, the preview lists all trainings, and estimates the work of the first.
    """
    home = site.home.look()
    sweep = read_sweep(resume(site.home.uri), home, request.query_params)
    site.commands.queue.require_unused_names([trial.name for trial in sweep.trials])
    before, stage, first = sweep.workspace.recipe, sweep.stage, sweep.trials[0]
    workspace = sweep.apply(first)
    assets = job_assets(workspace.recipe)
    needed = select(assets, selection_of(workspace.recipe, stage), upstream=True)
    left = {
        one.asset for one in workspace.statuses() if not (one.is_usable or _is_there(workspace, one.folder))
    }
    changes = differences(before, workspace.recipe)
    if start := first.given.start_from:
        left |= {one.key for one in select(assets, f"training/{stage}+")}
        changes[f"stages.{stage}.start_from"] = before.stages[stage].start_from, start
    to_build = [one.key for one in needed if one.key in left]
    seconds = estimate_seconds(_with_surveyed_sources(workspace, home), to_build) if to_build else None
    return site.page(
        "plan",
        requests=[
            LaunchRequest(action="train", target=stage, given=one.given, name=one.name)
            for one in sweep.trials
        ],
        changes=Variant(changes, [], {}).described,
        restarts=workspace.recipe.stages[stage].restarts,
        reused=len(needed) - len(to_build),
        to_build=to_build,
        time=seconds and duration(sum(seconds.values())),
    )


def _with_surveyed_sources(workspace: Workspace, home: Snapshot) -> Workspace:
    """Return the workspace with the snapshot's sizes of the sources, which take seconds to estimate."""
    return Workspace(workspace.home, workspace.recipe.model_copy(update={"expected": home.source_sizes}))


def _is_there(workspace: Workspace, folder: str | None) -> bool:
    return folder is not None and workspace.project().find_manifest(folder) is not None


@routes.post("/launch")
def launch(site: Here, form: Fields) -> Response:
    """Queue a training of a stage for each combination of the form's values."""
    sweep = read_sweep(resume(site.home.uri), site.home.look(), form)
    for trial in sweep.trials:
        sweep.apply(trial)  # Validate the values now, so that the form shows any error.
    recipe, adopts = archive_recipe(sweep.workspace), len(sweep.trials) == 1
    request = partial(
        LaunchRequest, action="train", target=sweep.stage, recipe=recipe, note=sweep.note, adopts=adopts
    )
    site.commands.queue.submit([request(name=one.name, given=one.given) for one in sweep.trials])
    return RedirectResponse(link("/training", stage=sweep.stage), 303)


@routes.post("/continue")
def start_continuation(
    site: Here, model: Annotated[str, Form()], steps: Annotated[int, Form(ge=0, le=10**9)] = 0
) -> Response:
    """Queue `nextscale continue`, to resume a stopped training or add steps to a finished one."""
    found = find_home_model(open_for_request(site.home.look()), model, finished=False)
    prepare_continuation(found, steps)  # Validate the request now, so that the page shows any error.
    given = Hyperparameters(steps=steps or None)
    site.commands.queue.submit(
        [LaunchRequest(action="continue", target=found.name, given=given, adopts=not is_experiment(found))]
    )
    return RedirectResponse("/training", 303)


@routes.post("/adopt")
def adopt(site: Here, model: Annotated[str, Form()]) -> Response:
    """Queue `nextscale adopt` before the waiting requests, to make a model's settings the project's."""
    found = find_home_model(open_for_request(site.home.look()), model.partition("@")[0], finished=False)
    site.commands.queue.submit([LaunchRequest(action="adopt", target=found.name)], first=True)
    return RedirectResponse("/training", 303)


@routes.post("/queue/{change}")
def change_queue(
    site: Here, change: Literal["up", "down", "cancel", "retry"], request: Annotated[str, Form()]
) -> Response:
    """Move, cancel or retry a request. A request that has left the queue in the meantime is ignored."""
    queue = site.commands.queue
    if change == "cancel":
        queue.cancel(request)
    elif change == "retry":
        queue.retry(request)
    else:
        queue.move(request, -1 if change == "up" else 1)
    return RedirectResponse("/training", 303)


@routes.post("/stop")
def stop(site: Here, run: Annotated[str, Form()]) -> Response:
    """Ask a running training to write a checkpoint and stop, even if the web UI did not start it."""
    for folder in running_trainings(site.home.uri):
        if folder.endswith(f"/checkpoints/{run}"):
            site.commands.queue.expect_stop()
            ask_to_stop(folder)
    return RedirectResponse("/training", 303)


@routes.post("/label")
def label(site: Here, form: Fields) -> Response:
    """Change a model's name, note or pin. A field that the form does not have stays unchanged."""
    model = find_home_model(open_for_request(site.home.look()), form.get("model", ""), finished=False)
    if (name := form.get("name")) and name.strip() != model.label.name:
        site.commands.queue.require_unused_names([name.strip()])
    model.relabel(name, form.get("note"), form["pinned"] == "true" if "pinned" in form else None)
    return RedirectResponse(link("/training/model", name=model.name), 303)


@routes.post("/export")
def export(site: Here, model: Annotated[str, Form()]) -> Response:
    """Start exporting a model or checkpoint to the home's `exports/`, or locally if the home is remote.

    The export does not wait for the queue.
    """
    home = site.home.uri
    name = find_home_model(open_for_request(site.home.look()), model).name
    out = storage.join(
        dagster_home(home) if storage.is_remote(home) else home,
        "exports",
        name.replace("/", "-").replace("@", "-"),
    )
    try:
        require_new_folder(Path(out))
    except UserError as error:
        raise UserError(error.what, error.where, "Use that export, or move it away") from error
    site.commands.start_beside(name, ["export", f"--model={name}", f"--out={out}"])
    return RedirectResponse(link("/training/model", name=name.partition("@")[0]), 303)
