"""Serve the launch form's preview: the changed settings, the assets to build, and the time."""

from __future__ import annotations

from fastapi import APIRouter, Request, Response
from fastapi.responses import PlainTextResponse

from nextscale.assets.selection import select
from nextscale.pipelines.api.launch import Launch
from nextscale.pipelines.pages.common.home_models import open_for_request
from nextscale.pipelines.pages.site import Here
from nextscale.pipelines.pages.training.launch_form import check_entry, read_sweep
from nextscale.pipelines.pages.training.queue_entry import QueueEntry
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.models.comparison import Variant
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.pending_work import list_assets_to_build
from nextscale.pipelines.workspace.recipes.variants import differences
from nextscale.pipelines.workspace.work_estimate import duration, estimate_seconds

routes = APIRouter(prefix="/training/plan")


@routes.get("")
def plan(request: Request, site: Here) -> Response:
    """Render a preview of a launch. For a sweep, it lists all trainings, and checks and estimates the first.

    The page requests the time afterwards, because the first estimate imports torch and surveys the sources.
    """
    home = site.home.look()
    workspace = resume(site.home.uri)
    entries = read_sweep(workspace, home, request.query_params)
    site.commands.queue.require_unused_names([one.name for one in entries])
    first = entries[0]
    launch, before, stage = check_entry(workspace, first), workspace.recipe, first.target
    changes = differences(before, launch.workspace.recipe)
    if start := first.given.start_from:
        changes[f"stages.{stage}.start_from"] = before.stages[stage].start_from, start
    to_build = _list_work(first, launch)
    folder = None if start else launch.find_folder()  # The launch lacks `start`, and leads to another model.
    return site.page(
        "plan",
        requests=entries,
        changes=Variant(changes, [], {}).described,
        restarts=launch.workspace.recipe.stages[stage].restarts,
        existing=next(
            (one for one in stored_models(open_for_request(home)) if one.place.folder == folder), None
        ),
        reused=len(launch.assets) - len(to_build),
        to_build=to_build,
    )


@routes.get("/time")
def estimate_time(request: Request, site: Here) -> Response:
    """Return the words that complete a preview with its time, such as ` in about 5 min`."""
    home, workspace = site.home.look(), resume(site.home.uri)
    first = read_sweep(workspace, home, request.query_params)[0]
    launch = check_entry(workspace, first)
    # The snapshot caches the sizes of the sources, which take seconds to estimate.
    recipe = launch.workspace.recipe.model_copy(update={"expected": home.source_sizes})
    keys = _list_work(first, launch)
    seconds = estimate_seconds(Workspace(workspace.home, recipe), keys) if keys else None
    return PlainTextResponse(f" in about {duration(sum(seconds.values()))}" if seconds else "")


def _list_work(entry: QueueEntry, launch: Launch) -> list[str]:
    """Return the keys of the assets that a training's launch builds."""
    # The packs depend on the start, because they must hold out nothing that its model has trained on.
    restarted = select(launch.assets, f"packs/{entry.target}+") if entry.given.start_from else []
    return list_assets_to_build(launch.workspace, launch.request.select, {one.key for one in restarted})
