"""Serve the Training page, with all of a home's trainings and the current recipe's metrics and samples.

This module also serves the detail page of each training.
"""

from __future__ import annotations

from collections import defaultdict
from functools import lru_cache
from typing import Annotated, Any

from fastapi import APIRouter, Query, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.home.history.recipes import recipe_id
from nextscale.infra import storage
from nextscale.infra.manifest import Output, digest, read_table
from nextscale.jobs.evaluate.metrics_table import tabulate
from nextscale.jobs.train.progress import CURVES, running_trainings
from nextscale.pipelines.pages.home import Snapshot
from nextscale.pipelines.pages.launch import fields_of, find_home_model
from nextscale.pipelines.pages.pictures import address
from nextscale.pipelines.pages.site import Here, Site
from nextscale.pipelines.pages.watching import TrainingSnapshot
from nextscale.pipelines.workspace.comparison import format_yaml
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.resolve import stored_models
from nextscale.pipelines.workspace.run_metrics import compute_final_values
from nextscale.pipelines.workspace.stored_model import StoredModel
from nextscale.pipelines.workspace.variants import differences

PAGE = 24
"""The number of prompts on one page of the table of samples."""

_TITLES = ("loss", "held-out loss")
_COLUMNS = 6
"""The maximum number of settings that the table of trainings shows as columns."""

routes = APIRouter()


@routes.get("/training")
def training(site: Here, page: Annotated[int, Query(ge=1)] = 1, stage: str = "") -> Response:
    """Render the Training page: all trainings, a stage's launch form, metrics, and samples by step."""
    home = site.home.look()
    names = home.project.recipe.trainings
    strips: dict[str, dict[tuple[str, int | None], Any]] = defaultdict(dict)
    steps: dict[tuple[str, int | None], None] = {}
    for name in names:
        if made := home.find(f"evaluation/{name}/fixed_prompts", None):
            columns = ["prompt", "step", "sample", "passed", "path"]
            for row in read_table(storage.join(made.folder, "data/scores.parquet"), columns).to_pylist():
                if row["sample"] == 0:
                    # Release 0.1.0 evaluated only the final model, and has no `step`.
                    step = name, row.get("step")
                    steps[step] = None
                    picture = address("file", made, path=row["path"])
                    strips[row["prompt"]].setdefault(step, (picture, row["passed"]))
    longest_first = sorted(strips.items(), key=lambda pair: -len(pair[1]))
    forms = list(home.project.recipe.stages)
    stage = stage if stage in forms else next(reversed(forms), "")
    return site.page(
        "training",
        **_trainings(site, home),
        forms=forms,
        stage=stage,
        fields=fields_of(home.project.recipe, stage) if stage else {},
        stages=[home.stages[f"training/{name}"] for name in names],
        metrics=_metrics(home),
        steps=list(steps),
        strips=longest_first[(page - 1) * PAGE :][:PAGE],
        page=page,
        pages=-(-len(strips) // PAGE),
    )


@routes.get("/training/all")
def trainings(site: Here, seen: str = "", recipe: str = "") -> Response:
    """Render the fragment with the running trainings and the table of all trainings, which the page polls.

    The response is a 204 if the version `seen` is current, and reloads the page if the `recipe` has changed.
    """
    found = _trainings(site, site.home.look())
    if recipe not in ("", found["recipe"]):  # Reload, or the launch form would keep the old recipe's values.
        return Response(headers={"HX-Refresh": "true"})
    if seen == found["version"]:
        return Response(status_code=204)
    response = site.page("trainings", **found)
    if not found["running"] and (found["told"] is None or found["told"].code is not None):
        response.headers["HX-Trigger"] = "idle"  # Refresh the launch preview: its assets may exist by now.
    return response


def _trainings(site: Site, home: Snapshot) -> dict[str, Any]:
    models = stored_models(Workspace(site.home.uri, home.project.recipe), home.places)[::-1]
    changes = [differences(models[0].recipe, model.recipe) for model in models]
    first = {key: pair[0] for found in changes for key, pair in found.items()}
    columns = sorted(
        first, key=lambda key: (not key.startswith("stages."), -sum(key in one for one in changes))
    )
    rows = [
        _row(model)
        | {"settings": {key: format_yaml(found[key][1] if key in found else first[key]) for key in columns}}
        for model, found in zip(models, changes, strict=True)
    ]
    running = [TrainingSnapshot(folder) for folder in running_trainings(site.home.uri)]
    told = None if site.read_only else site.commands.told()
    version = digest(repr([rows, told, [(one.standing, one.samples) for one in running]]))[:16]
    shown = {
        "columns": columns[:_COLUMNS],
        "hidden": len(columns[_COLUMNS:]),
        "recipe": recipe_id(home.project.recipe),
    }
    return {"rows": rows, "running": running, "told": told, "version": version, **shown}


def _row(model: StoredModel) -> dict[str, Any]:
    watched, manifest = TrainingSnapshot(model.place.folder), model.place.manifest
    losses = _final_losses(model.place.folder, manifest.hash) if manifest else [*map(watched.latest, CURVES)]
    return {
        "name": model.name,
        "run": watched.run,
        "state": _state(model, watched),
        "step": watched.standing.step if watched.standing else model.length,
        "losses": losses,
        "date": f"{model.date.astimezone():%Y-%m-%d %H:%M}",
        "starts": [model.name] * bool(manifest) + [f"{model.name}@{step}" for step in model.steps],
    }


@lru_cache(1024)
def _final_losses(folder: str, _content: str) -> list[float | None]:
    """Return a finished training's final loss and held-out loss, computed as in a comparison."""
    curves = TrainingSnapshot(folder).curves
    ends = compute_final_values(
        {title: curves[name] for name, title in zip(CURVES, _TITLES, strict=True) if name in curves}
    )
    return [*map(ends.get, _TITLES)]


def _state(model: StoredModel, watched: TrainingSnapshot) -> str:
    if watched.standing:
        return "running" if watched.standing.running else "stopped"
    return "current" if model.stored.is_current else "earlier"


@routes.get("/training/model")
def model(site: Here, name: str) -> Response:
    """Render the detail page of a training, with its loss curves, samples and checkpoints."""
    found = find_home_model(
        Workspace(site.home.uri, site.home.look().project.recipe), name.partition("@")[0], False
    )
    watched = TrainingSnapshot(found.place.folder)
    held_out = watched.curves.get("loss/held_out", {})
    best = min(held_out.keys() & found.steps, key=held_out.__getitem__, default=None)
    checkpoints = [(f"{found.name}@{step}", held_out.get(step), step == best) for step in found.steps]
    if found.place.manifest and found.length not in found.steps:
        checkpoints.append((found.name, held_out.get(found.length), False))
    return site.page(
        "model", model=found, watched=watched, state=_state(found, watched), checkpoints=checkpoints
    )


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


@routes.post("/curves")
def curves(site: Here) -> Response:
    """Start TensorBoard if necessary, and redirect to it."""
    return RedirectResponse(site.commands.tensorboard(), 303)
