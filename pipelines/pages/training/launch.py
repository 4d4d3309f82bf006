"""Serve the routes that launch, queue, stop, continue, adopt, label and export trainings from the web UI.

Launching, continuing and exporting each start the `nextscale` command that a user would type.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

from fastapi import APIRouter, Depends, Form, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.home.failed_checks import read_failed_checks
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.training.launching.stopping import ask_to_stop
from nextscale.jobs.common.training.reporting.progress import running_trainings
from nextscale.pipelines.api.adoption import find_adopted_recipe
from nextscale.pipelines.cli.arguments.output_file import require_new_folder
from nextscale.pipelines.pages.common.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.data.thresholds import _form
from nextscale.pipelines.pages.site import Here, link
from nextscale.pipelines.pages.training.launch_form import check_entry, read_sweep
from nextscale.pipelines.pages.training.queue_entry import Hyperparameters, QueueEntry
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.models.current import find_current_model, make_current
from nextscale.pipelines.workspace.models.labels import check_label
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.retrain import (
    archive_recipe,
    find_own_recipe,
    prepare_continuation,
)
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.pending_work import list_assets_to_build
from nextscale.pipelines.workspace.recipes.variants import differences

Fields = Annotated[dict[str, str], Depends(_form)]

routes = APIRouter(prefix="/training")


@routes.post("/launch")
def launch(site: Here, form: Fields) -> Response:
    """Queue a training of a stage for each combination of the form's values."""
    workspace = resume(site.home.uri)
    entries = read_sweep(workspace, site.home.look(), form)
    for entry in entries:
        check_entry(workspace, entry)
    recipe = archive_recipe(workspace)
    site.commands.queue.submit([one.model_copy(update={"recipe": recipe}) for one in entries])
    return RedirectResponse(link("/training", stage=entries[0].target), 303)


@routes.post("/continue")
def start_continuation(
    site: Here,
    model: Annotated[str, Form()],
    steps: Annotated[int, Form(ge=0, le=10**9)] = 0,
    name: Annotated[str, Form()] = "",
    note: Annotated[str, Form()] = "",
    skip_evaluation: Annotated[bool, Form()] = False,
    adopt: Annotated[bool | None, Form()] = None,
) -> Response:
    """Queue `nextscale continue`, to resume a stopped training or add steps to a finished one."""
    found = find_home_model(open_for_request(site.home.look()), model, finished=False)
    prepare_continuation(found, steps)  # Validate the request now, so that the page shows any error.
    check_label(site.home.uri, name.strip(), note, found.workspace.recipe.trainings)
    entry = QueueEntry(
        action="continue",
        target=found.name,
        given=Hyperparameters(steps=steps or None),
        adopts=is_continued_for_project(found) if adopt is None else adopt,
        name=name.strip() if steps else found.label.name,  # Further steps make another model.
        note=note.strip(),
        evaluates=not skip_evaluation,
    )
    if steps or found.name not in site.commands.queue.list_continued():
        site.commands.queue.submit([entry])
    return RedirectResponse("/training", 303)


def is_continued_for_project(model: StoredModel) -> bool:
    """Return whether a finished model has the project's settings, so that continuing it is no experiment."""
    return bool(model.stored.recipe) and not differences(model.workspace.recipe, find_own_recipe(model))


@routes.get("/current")
def preview_choice(site: Here, model: str) -> Response:
    """Render what making a model current would change, and the settings that the project would not get."""
    workspace = open_for_request(site.home.look())
    found = find_home_model(workspace, model)
    changes = differences(workspace.recipe, find_own_recipe(found)) if found.stored.recipe else {}
    return site.page(
        "current",
        model=found,
        current=find_current_model(stored_models(workspace)),
        changes=changes,
        failed_checks=_read_failures(found),
    )


@routes.post("/current")
def choose_current(site: Here, model: Annotated[str, Form()]) -> Response:
    """Make a finished model current. This changes no setting, so it does not wait for the queue."""
    make_current(find_home_model(open_for_request(site.home.look()), model))
    return RedirectResponse("/training", 303)


@routes.get("/adopt")
def preview_adoption(site: Here, model: str) -> Response:
    """Render the settings that adopting a model would change, and the assets that a run would build."""
    found = find_home_model(open_for_request(site.home.look()), model.partition("@")[0], finished=False)
    after = Workspace(site.home.uri, find_adopted_recipe(found))
    changes = differences(found.workspace.recipe, after.recipe)
    return site.page(
        "adopt",
        model=found,
        changes=changes,
        to_build=list_assets_to_build(after),
        failed_checks=_read_failures(found),
    )


def _read_failures(model: StoredModel) -> dict[str, str]:
    return read_failed_checks(model.workspace.home).get(model.place.folder, {})


@routes.post("/adopt")
def adopt(site: Here, model: Annotated[str, Form()]) -> Response:
    """Queue `nextscale adopt` before the waiting requests, to make a model's settings the project's."""
    found = find_home_model(open_for_request(site.home.look()), model.partition("@")[0], finished=False)
    site.commands.queue.submit([QueueEntry(action="adopt", target=found.name)], first=True)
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
            return RedirectResponse(link("/training", run=run), 303)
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
