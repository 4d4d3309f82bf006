"""Read and serve the progress, loss curves and samples of one training, whether finished or not."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import Annotated

from fastapi import APIRouter, HTTPException, Query, Response

from nextscale.infra import storage
from nextscale.jobs.train.progress import CURVES, Standing, read_progress, read_standing
from nextscale.jobs.train.so_far import METRICS, measurements, name_of, sampled_steps, samples_at
from nextscale.pipelines.pages.chart_lock import CHART_LOCK
from nextscale.pipelines.pages.site import Here, link

_STEPS_SHOWN = 6

Run = Annotated[str, Query(pattern=r"^[^.].*/[0-9a-f]{16}$")]
"""A query parameter that identifies a training by its folder, relative to the home's `checkpoints/`."""

routes = APIRouter(prefix="/training")


@dataclass(frozen=True)
class TrainingSnapshot:
    """A snapshot of the training in an output folder: its progress, loss curves and latest samples."""

    folder: str

    @property
    def run(self) -> str:
        """The training's identifier in URLs: its folder, relative to the home's `checkpoints/`."""
        return self.folder.rpartition("/checkpoints/")[2]

    @property
    def name(self) -> str:
        """The training's name on the command line: `<stage>/<fingerprint>`."""
        return name_of(self.folder)

    @cached_property
    def standing(self) -> Standing | None:
        """The progress of the training, or None if it has finished or never began."""
        return None if storage.exists(storage.join(self.folder, METRICS)) else read_standing(self.folder)

    @cached_property
    def curves(self) -> dict[str, dict[int, float]]:
        """The training loss and the held-out loss by step, as far as they were measured."""
        if self.standing and self.standing.running and (progress := read_progress(self.folder)):
            return progress.curves
        table = measurements(self.folder)
        found = {
            name: {
                step: one
                for step, one in zip(table["step"].to_pylist(), table[name].to_pylist(), strict=True)
                if one is not None
            }
            for name in CURVES
            if table is not None and name in table.column_names
        }
        return {name: curve for name, curve in found.items() if curve}

    def latest(self, name: str) -> float | None:
        """Return the latest value of the named loss curve, or None if it has no values."""
        return next(reversed(self.curves.get(name, {}).values()), None)

    @property
    def chart(self) -> str | None:
        """The URL of the training's loss chart, which changes with every new step, or None without losses."""
        steps = self.curves.get("loss")
        return link("/training/curve", run=self.run, at=max(steps)) if steps else None

    @cached_property
    def samples(self) -> dict[str, dict[int, str]]:
        """The URLs of the training's latest sample images, by prompt and step."""
        found: dict[str, dict[int, str]] = {}
        for step in sampled_steps(self.folder)[-_STEPS_SHOWN:]:
            for number, prompt in enumerate(samples_at(self.folder, step)):
                found.setdefault(prompt, {})[step] = link(
                    "/training/sample", run=self.run, step=step, number=number
                )
        return found


def folder_of(site: Here, run: str) -> str:
    """Return the folder of the training that a URL names. Raise HTTP 404 if it is outside `checkpoints/`."""
    try:
        return storage.join(site.home.uri, "checkpoints", run)
    except ValueError as error:
        raise HTTPException(404, "There is no such training.") from error


@routes.get("/curve")
def curve(site: Here, run: Run) -> Response:
    """Render a training's loss and held-out loss as a PNG chart."""
    # This import loads matplotlib, which would slow down the server's start.
    from nextscale.jobs.charts.bands import band_chart

    watched = TrainingSnapshot(folder_of(site, run))
    if not watched.curves:
        raise HTTPException(404, "This training has no losses yet.")
    titles = dict(zip(CURVES, ("training", "held out"), strict=True))
    with CHART_LOCK:
        png = band_chart(
            {titles[name]: [watched.curves[name]] for name in CURVES if name in watched.curves}, "loss"
        )
    return Response(png, media_type="image/png")


@routes.get("/sample")
def sample(site: Here, run: Run, step: int, number: Annotated[int, Query(ge=0)]) -> Response:
    """Return the sample image with the index `number` that a training generated at a step."""
    folder = folder_of(site, run)
    uris = list(samples_at(folder, step).values()) if step in sampled_steps(folder) else []
    if number >= len(uris):
        raise HTTPException(404, "There is no such image.")
    return Response(storage.read_bytes(uris[number]), 200, {"Cache-Control": "max-age=3600"}, "image/png")
