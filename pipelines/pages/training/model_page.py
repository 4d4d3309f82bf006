"""Serve a model's page, with its label, curves, samples, checkpoints, hyperparameters and lineage."""

from __future__ import annotations

from fastapi import APIRouter, Response

from nextscale.infra.outputs.manifest import digest
from nextscale.pipelines.pages.common.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.common.lineage_graph import build_model_graph
from nextscale.pipelines.pages.site import Here
from nextscale.pipelines.pages.training.charts import describe_training
from nextscale.pipelines.pages.training.launch import is_continued_for_project
from nextscale.pipelines.pages.training.training_table import build_rows
from nextscale.pipelines.pages.training.watching import TrainingSnapshot
from nextscale.pipelines.workspace.models.current import find_current_model
from nextscale.pipelines.workspace.models.labels import read_labels
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.series import HELD_OUT_LOSS, read_series

routes = APIRouter()


@routes.get("/training/model")
def model(site: Here, name: str, seen: str = "") -> Response:
    """Render the page of a model.

    The page polls this route with the version that it has `seen`, and gets a 204 if nothing has changed.
    """
    home = site.home.look()
    workspace, labels = open_for_request(home), read_labels(site.home.uri)
    found = find_home_model(workspace, name.partition("@")[0], finished=False)
    folder, models = found.place.folder, stored_models(workspace)
    comparable = [
        one for one in models if one.place.folder == folder or (one.packs and one.packs == found.packs)
    ]
    row = next(
        one
        for one in build_rows(comparable, labels, find_current_model(models))
        if one.model.place.folder == folder
    )
    exports = {} if site.read_only else site.commands.read_exports()
    version = digest(
        repr(
            [
                row.state,
                row.step,
                row.is_best,
                row.is_current,
                row.label,
                found.steps,
                exports,
                row.failed_checks,
                site.commands.queue.list_continued(),
            ]
        )
    )[:16]
    if seen == version:
        return Response(status_code=204)
    series = read_series(folder, [HELD_OUT_LOSS]).get(HELD_OUT_LOSS)
    held_out = series.to_dict() if series else {}
    best = min(held_out.keys() & found.steps, key=held_out.__getitem__, default=None)
    checkpoints = [(step, f"{found.name}@{step}", held_out.get(step), step == best) for step in found.steps]
    if found.place.manifest and found.length not in found.steps:
        checkpoints.append((found.length, found.name, held_out.get(found.length), False))
    return site.page(
        "model",
        row=row,
        version=version,
        watched=TrainingSnapshot(folder, row.title),
        charts=describe_training(folder),
        checkpoints=checkpoints,
        exports=exports,
        continues_project=is_continued_for_project(found),
        graph=build_model_graph(home, found, models, labels),
    )
