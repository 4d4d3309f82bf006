"""Serve the routes that launch, stop, continue and export trainings from the web UI.

Launching, continuing and exporting each start the `nextscale` command that a user would type.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any

from fastapi import APIRouter, Depends, Form, HTTPException, Request, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.graph import job_assets
from nextscale.assets.selection import select
from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.settings import dagster_home
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.progress import running_trainings
from nextscale.jobs.train.so_far import name_of, weights_name
from nextscale.jobs.train.stopping import ask_to_stop
from nextscale.pipelines.pages.site import Here, Site
from nextscale.pipelines.pages.thresholds import _form
from nextscale.pipelines.workspace.comparison import Variant
from nextscale.pipelines.workspace.fit import draft_with_fit
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.resolve import choose_model, is_stored_model, split_step
from nextscale.pipelines.workspace.retrain import overrides_of, prepare_continuation, selection_of
from nextscale.pipelines.workspace.stored_model import StoredModel
from nextscale.pipelines.workspace.variants import differences
from nextscale.pipelines.workspace.work_estimate import duration, estimate_seconds

_SHARE = "mixture."

routes = APIRouter(prefix="/training")


def fields_of(recipe: Recipe, stage: str) -> dict[str, str]:
    """Return the fields of a training stage's launch form, filled in with the recipe's values as text."""
    own = recipe.stages[stage]
    names = dict.fromkeys([*own.mixture, *sorted(recipe._curated_families())])
    return {
        "learning_rate": f"{own.learning_rate:g}",
        "steps": str(own.steps or ""),
        "lora_rank": str(own.lora.rank if own.lora else 0),
        "start_from": weights_name(own.start_from or ""),
        **{_SHARE + name: f"{own.mixture.get(name, 0):g}" for name in names},
    }


@dataclass(frozen=True)
class _Launch:
    """A request to train a stage, with the form's hyperparameters that differ from the home's recipe."""

    before: Workspace
    stage: str
    given: dict[str, Any]

    @classmethod
    def of(cls, site: Site, form: Mapping[str, str]) -> _Launch:
        workspace, stage = resume(site.home.uri), form.get("stage", "")
        if stage not in workspace.recipe.stages:
            raise HTTPException(404, "The recipe has no such stage.")
        fields = fields_of(workspace.recipe, stage)
        typed = {name: form.get(name, value).strip() for name, value in fields.items()}
        changed = [name for name in fields if typed[name] != fields[name]]
        given: dict[str, Any] = {name: _number(name, typed[name]) for name in changed if name != "start_from"}
        if any(name.startswith(_SHARE) for name in changed):
            shares = {name: _number(name, text) for name, text in typed.items() if name.startswith(_SHARE)}
            given = {name: value for name, value in given.items() if name not in shares}
            given["mixture"] = {name.removeprefix(_SHARE): share for name, share in shares.items()}
        if "start_from" in changed:
            given["start_from"] = typed["start_from"] and find_home_model(workspace, typed["start_from"]).name
        return cls(workspace, stage, given)

    def after(self) -> Workspace:
        """Return the workspace with the requested hyperparameters applied, except for a new `start_from`.

        Resolving `start_from` may export a checkpoint, which is too slow for a preview.
        """
        given = {name: value for name, value in self.given.items() if name != "start_from" or not value}
        return draft_with_fit(self.before.home, None, overrides_of(self.before.recipe, self.stage, given))


def _number(name: str, text: str) -> float:
    is_whole, least = name in ("steps", "lora_rank"), int(name == "steps")
    try:
        number = float(text)
    except ValueError:
        number = math.nan
    if not least <= number < 1e9 or (is_whole and not number.is_integer()):
        raise UserError(f"cannot be {text[:40]!r}", name, f"Give a {'whole ' * is_whole}number from {least}")
    return int(number) if is_whole else number


def find_home_model(workspace: Workspace, name: str, finished: bool = True) -> StoredModel:
    """Find a stored model of this home by its name, and raise a `UserError` if there is none.

    Paths are rejected, because the web UI must not read any path that the recipe does not name.
    """
    if name.count("/") != 1 or not is_stored_model(workspace.home, split_step(name)[0]):
        raise UserError("the home has no such model", name[:80], "Choose one from the table of trainings")
    return choose_model(workspace, name, None, finished)


@routes.get("/plan")
def plan(request: Request, site: Here) -> Response:
    """Render a preview of a launch: the changed settings, the assets to reuse and build, and the time."""
    launch = _Launch.of(site, request.query_params)
    workspace = launch.after()
    assets = job_assets(workspace.recipe)
    needed = select(assets, selection_of(workspace.recipe, launch.stage), upstream=True)
    left = {
        one.asset for one in workspace.statuses() if not (one.is_usable or _is_there(workspace, one.folder))
    }
    changes = differences(launch.before.recipe, workspace.recipe)
    if start := launch.given.get("start_from"):
        left |= {one.key for one in select(assets, f"training/{launch.stage}+")}
        changes[f"stages.{launch.stage}.start_from"] = (
            launch.before.recipe.stages[launch.stage].start_from,
            start,
        )
    to_build = [one.key for one in needed if one.key in left]
    seconds = estimate_seconds(workspace, to_build) if to_build else None
    return site.page(
        "plan",
        changes=Variant(changes, [], {}).described,
        reused=len(needed) - len(to_build),
        to_build=to_build,
        time=seconds and duration(sum(seconds.values())),
    )


def _is_there(workspace: Workspace, folder: str | None) -> bool:
    return folder is not None and workspace.project().find_manifest(folder) is not None


@routes.post("/launch")
def launch(site: Here, form: Annotated[dict[str, str], Depends(_form)]) -> Response:
    """Start training a stage with the form's settings, which are saved in the home's recipe."""
    wanted = _Launch.of(site, form)
    selection = selection_of(wanted.after().recipe, wanted.stage)
    overrides = overrides_of(wanted.before.recipe, wanted.stage, wanted.given)
    return _start(site, "run", "--select", selection, *(f"--set={one}" for one in overrides))


@routes.post("/continue")
def start_continuation(
    site: Here, model: Annotated[str, Form()], steps: Annotated[int, Form(ge=0, le=10**9)] = 0
) -> Response:
    """Start `nextscale continue`, to resume a stopped training or add steps to a finished one."""
    found = find_home_model(resume(site.home.uri), model, finished=False)
    prepare_continuation(found, steps)  # Validate the request now, so that the page shows any error.
    return _start(site, "continue", f"--model={found.name}", *[f"--steps={steps}"] * bool(steps))


def _start(site: Site, *arguments: str) -> Response:
    if running := running_trainings(site.home.uri):
        raise UserError("is still training", name_of(running[0]), "Wait, or stop it")
    site.commands.start(*arguments)
    return RedirectResponse("/training", 303)


@routes.post("/stop")
def stop(site: Here, run: Annotated[str, Form()]) -> Response:
    """Ask a running training to write a checkpoint and stop, even if the web UI did not start it."""
    for folder in running_trainings(site.home.uri):
        if folder.endswith(f"/checkpoints/{run}"):
            ask_to_stop(folder)
    return RedirectResponse("/training", 303)


@routes.post("/export")
def export(site: Here, model: Annotated[str, Form()]) -> Response:
    """Start exporting a model or checkpoint to the home's `exports/`, or locally if the home is remote."""
    home = site.home.uri
    name = find_home_model(resume(home), model).name
    out = storage.join(
        dagster_home(home) if storage.is_remote(home) else home,
        "exports",
        name.replace("/", "-").replace("@", "-"),
    )
    site.commands.start("export", f"--model={name}", f"--out={out}")
    return RedirectResponse("/training", 303)
