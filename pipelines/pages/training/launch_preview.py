"""Serve the launch form's preview: the changed settings, the assets to build, and the time."""

from __future__ import annotations

from fastapi import APIRouter, Request, Response
from fastapi.responses import PlainTextResponse

from nextscale.assets.graph import job_assets
from nextscale.assets.selection import select
from nextscale.pipelines.pages.common.home_models import open_for_request
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.site import Here
from nextscale.pipelines.pages.training.launch_form import Sweep, read_sweep
from nextscale.pipelines.pages.training.launch_request import LaunchRequest
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.models.comparison import Variant
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.retrain import selection_of
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.pending_work import list_assets_to_build
from nextscale.pipelines.workspace.recipes.variants import differences
from nextscale.pipelines.workspace.work_estimate import duration, estimate_seconds

routes = APIRouter(prefix="/training/plan")


@routes.get("")
def plan(request: Request, site: Here, timed: bool = True) -> Response:
    """Render a preview of a launch. For a sweep, it lists all trainings, and estimates the work of the first.

    Args:
        timed: whether to wait for the estimate of the time. The first estimate imports torch and surveys the
            sources, so the form shows the rest of the preview first.
    """
    home = site.home.look()
    sweep = read_sweep(resume(site.home.uri), home, request.query_params)
    site.commands.queue.require_unused_names([trial.name for trial in sweep.trials])
    before, stage, first = sweep.workspace.recipe, sweep.stage, sweep.trials[0]
    workspace = sweep.apply(first)
    changes = differences(before, workspace.recipe)
    if start := first.given.start_from:
        changes[f"stages.{stage}.start_from"] = before.stages[stage].start_from, start
    to_build = _list_work(sweep, workspace)
    needed = select(
        job_assets(workspace.recipe), selection_of(workspace.recipe, stage, sweep.evaluates), upstream=True
    )
    return site.page(
        "plan",
        requests=[
            LaunchRequest(action="train", target=stage, given=one.given, name=one.name)
            for one in sweep.trials
        ],
        changes=Variant(changes, [], {}).described,
        restarts=workspace.recipe.stages[stage].restarts,
        adopts=sweep.adopts,
        existing=_find_existing(sweep, workspace, home),
        note=sweep.note,
        reused=len(needed) - len(to_build),
        to_build=to_build,
        time=_describe_time(workspace, home, to_build) if timed else None,
    )


@routes.get("/time")
def estimate_time(request: Request, site: Here) -> Response:
    """Return the words that complete a preview with its time, such as ` in about 5 min`."""
    home = site.home.look()
    sweep = read_sweep(resume(site.home.uri), home, request.query_params)
    workspace = sweep.apply(sweep.trials[0])
    return PlainTextResponse(_describe_time(workspace, home, _list_work(sweep, workspace)))


def _find_existing(sweep: Sweep, workspace: Workspace, home: Snapshot) -> StoredModel | None:
    """Return the model that a sweep's first training would reuse or resume. `workspace` has its recipe."""
    if sweep.trials[0].given.start_from:  # The recipe lacks this value, so it leads to another model.
        return None
    folders = {one.folder for one in workspace.places() if one.asset.key == f"training/{sweep.stage}"}
    return next((one for one in stored_models(open_for_request(home)) if one.place.folder in folders), None)


def _list_work(sweep: Sweep, workspace: Workspace) -> list[str]:
    """Return the keys of the assets that a sweep's first training builds. `workspace` has its recipe."""
    recipe, stage = workspace.recipe, sweep.stage
    restarted = select(job_assets(recipe), f"training/{stage}+") if sweep.trials[0].given.start_from else []
    selection = selection_of(recipe, stage, sweep.evaluates)
    return list_assets_to_build(workspace, selection, {one.key for one in restarted})


def _describe_time(workspace: Workspace, home: Snapshot, keys: list[str]) -> str:
    """Return ` in about <duration>`, or an empty string if there is no work or no estimate."""
    if not keys:
        return ""
    # The snapshot caches the sizes of the sources, which take seconds to estimate.
    surveyed = Workspace(workspace.home, workspace.recipe.model_copy(update={"expected": home.source_sizes}))
    seconds = estimate_seconds(surveyed, keys)
    return f" in about {duration(sum(seconds.values()))}" if seconds else ""
