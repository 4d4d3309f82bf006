"""Read and serve the progress, losses and samples of one training, whether finished or not."""

from __future__ import annotations

import re
from collections.abc import Container
from dataclasses import dataclass
from functools import cached_property
from typing import Annotated, Any

from fastapi import APIRouter, HTTPException, Query, Response

from nextscale.assets.home.failed_checks import read_failed_checks
from nextscale.infra.files import storage
from nextscale.jobs.common.training.reporting.progress import CURVES, Standing, read_standing
from nextscale.jobs.common.training.reporting.run_files import METRICS, name_of, sampled_steps, samples_at
from nextscale.pipelines.pages.common.chart_lock import CHART_LOCK
from nextscale.pipelines.pages.common.home_models import open_for_request
from nextscale.pipelines.pages.site import Here, link
from nextscale.pipelines.workspace.models.labels import get_title, read_labels, run_of
from nextscale.pipelines.workspace.models.ranking import Losses, read_losses
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.series import HELD_OUT_LOSS, LOSS, read_series

Run = Annotated[str, Query(pattern=r"^[^.].*/[0-9a-f]{16}$")]
"""A query parameter that identifies a training by its folder, relative to the home's `checkpoints/`."""

routes = APIRouter(prefix="/training")


@dataclass(frozen=True)
class TrainingSnapshot:
    """A snapshot of the training in an output folder: its progress and its latest losses."""

    folder: str
    title: str
    """The training's name for display."""

    @property
    def run(self) -> str:
        """The training's identifier in URLs: its folder, relative to the home's `checkpoints/`."""
        return run_of(self.folder)

    @cached_property
    def standing(self) -> Standing | None:
        """The progress of the training, or None if it has finished or never began."""
        return None if storage.exists(storage.join(self.folder, METRICS)) else read_standing(self.folder)

    @property
    def state(self) -> str:
        """The training's state: `finished`, `running`, `stopped` or `failed`."""
        return self.standing.state if self.standing else "finished"

    @cached_property
    def failed_checks(self) -> dict[str, str]:
        """The reason for each blocking check that the finished training has failed, by the check's name."""
        return read_failed_checks(self.folder.removesuffix(f"/checkpoints/{self.run}")).get(self.folder, {})

    @property
    def model(self) -> str | None:
        """The name of the training's model in commands, or None if it trains a tokenizer or a decoder."""
        return name_of(self.folder) if self.run.count("/") == 1 else None

    @cached_property
    def losses(self) -> Losses:
        """The training loss and the held-out loss, as far as the training has got."""
        return read_losses(self.folder)


def folder_of(site: Here, run: str) -> str:
    """Return the folder of the training that a URL names. Raise HTTP 404 if it is outside `checkpoints/`."""
    try:
        return storage.join(site.home.uri, "checkpoints", run)
    except ValueError as error:
        raise HTTPException(404, "There is no such training.") from error


def find_failed(home: str, models: Container[str]) -> list[TrainingSnapshot]:
    """Return the trainings that have ended without a checkpoint, and so without a model.

    `models` has the folders of the home's stored models, which need not be read again.
    """
    root, labels = storage.join(home, "checkpoints"), read_labels(home)
    folders = (
        storage.join(root, stage, name)
        for stage in storage.list_folders(root)
        for name in storage.list_folders(storage.join(root, stage))
        if re.fullmatch("[0-9a-f]{16}", name)
    )
    found = (TrainingSnapshot(one, get_title(one, labels)) for one in folders if one not in models)
    return [one for one in found if one.state == "failed" and one.standing and not one.standing.step]


@routes.get("/curve")
def curve(site: Here, run: Run) -> Response:
    """Render a training's loss and held-out loss as a PNG chart, for embedding in other pages."""
    # This import loads matplotlib, which would slow down the server's start.
    from nextscale.jobs.common.charts.bands import band_chart

    titles, found = {LOSS: "training", HELD_OUT_LOSS: "held out"}, read_series(folder_of(site, run), CURVES)
    if not found:
        raise HTTPException(404, "This training has no losses yet.")
    with CHART_LOCK:
        png = band_chart({titles[name]: [series.to_dict()] for name, series in found.items()}, "loss")
    return Response(png, media_type="image/png")


@routes.get("/samples")
def list_samples(site: Here, run: Run, position: Annotated[int | None, Query(ge=0)] = None) -> dict[str, Any]:
    """Return the `labels` of the steps with samples, and the `images` of the step at one `position`.

    The steps of the trainings that led to this one come first, and the default is the latest step. Each image
    is a pair of its prompt and its URL. An `unfinished` training is running or can be resumed, so it may
    generate more.
    """
    folder = folder_of(site, run)
    steps = [*_list_earlier_steps(site, folder), *((folder, "", step) for step in sampled_steps(folder))]
    position = len(steps) - 1 if position is None else min(position, len(steps) - 1)
    images = []
    if steps:
        shown, _, step = steps[position]
        prompts = enumerate(samples_at(shown, step))
        images = [
            (one, link("/training/sample", run=run_of(shown), step=step, number=n)) for n, one in prompts
        ]
    standing = read_standing(folder)
    return {
        "labels": [f"{stage} step {step:,}".strip() for _, stage, step in steps],
        "position": position,
        "images": images,
        "unfinished": bool(standing and standing.running)
        or TrainingSnapshot(folder, run).standing is not None,
    }


def _list_earlier_steps(site: Here, folder: str) -> list[tuple[str, str, int]]:
    """Return the folder, the stage and the step of all samples of the trainings that led to a training."""
    models = stored_models(open_for_request(site.home.last_look()))
    chain = next((one.trainings()[:-1] for one in models if one.place.folder == folder), [])
    return [
        (one.place.folder, one.stage, step)
        for one in chain
        for step in sampled_steps(one.place.folder)
        if step <= max(one.step, default=step)
    ]


@routes.get("/sample")
def sample(site: Here, run: Run, step: int, number: Annotated[int, Query(ge=0)]) -> Response:
    """Return the sample image with the index `number` that a training generated at a step."""
    folder = folder_of(site, run)
    uris = list(samples_at(folder, step).values()) if step in sampled_steps(folder) else []
    if number >= len(uris):
        raise HTTPException(404, "There is no such image.")
    return Response(storage.read_bytes(uris[number]), 200, {"Cache-Control": "max-age=3600"}, "image/png")
