"""Serve the images of the Overview page: a few records of each family, and the latest samples.

The page loads these parts after itself, so that it never waits for a catalogue.
"""

from __future__ import annotations

from itertools import islice
from random import Random
from typing import Annotated

from fastapi import APIRouter, Query, Response
from fastapi.responses import RedirectResponse

from nextscale.jobs.train.progress import running_trainings
from nextscale.pipelines.pages.common.snapshot import Snapshot, Stage
from nextscale.pipelines.pages.data.catalogues import Search
from nextscale.pipelines.pages.data.pictures import cards
from nextscale.pipelines.pages.site import Here, Site, link
from nextscale.pipelines.pages.training.training_page import read_fixed_samples
from nextscale.pipelines.pages.training.watching import list_samples
from nextscale.pipelines.workspace.models.labels import run_of

_RECORDS = 8
"""The number of records in a family's row."""

_CANDIDATES = 2000
"""The number of a stage's first records from which the rows are sampled. They lie in few shards."""

_SAMPLES = 6

routes = APIRouter(prefix="/overview")


def choose_shown_stages(home: Snapshot) -> dict[str, Stage]:
    """Return the stage on which each family opens, without the families that have kept no record."""
    return {family: stage for family, stage in home.opening_stages.items() if stage.counts.kept}


@routes.get("/records/{key:path}")
def show_records(site: Here, key: str, rows: Annotated[int, Query(ge=1, le=4)] = 1) -> Response:
    """Render some rows of a stage's kept records."""
    home = site.home.look()
    outputs = tuple(islice((one for one in home.stage(key).outputs.values() if one.manifest.counts.kept), 1))
    if not (outputs and home.stage(key).has_records):
        return Response(status_code=204)
    found = site.catalogues.search(outputs, Search(), {"status": "kept"}, 0, _CANDIDATES).records
    records = [one for one in found if one.sample_id not in home.forgotten]
    # The seed differs between stages, because several families can be made from the same images.
    chosen = Random(key).sample(records, min(len(records), rows * _RECORDS))
    shown = cards(home, site.catalogues, chosen)
    return site.page("overview_records", cards=shown, per_row=_RECORDS)


@routes.get("/find")
def find_file(site: Here, source: Annotated[str, Query(max_length=200)]) -> Response:
    """Redirect to the page of the record with this text in its name, or to a gallery if several match."""
    source = source.strip()
    for stage in site.home.look().opening_stages.values():
        records = site.catalogues.search(stage.chosen(""), Search(source=source), {}, 0, 2).records
        if len(records) == 1:
            drop, name = records[0].made.partition, records[0].row["source"]
            return RedirectResponse(link(f"/record/{stage.key}", drop=drop, source=name) + "#lineage")
        if records:
            return RedirectResponse(link(f"/data/{stage.key}", source=source))
    return RedirectResponse(link("/data", source=source))


@routes.get("/samples")
def show_samples(site: Here) -> Response:
    """Render the latest samples."""
    caption, images = find_latest_samples(site)
    return site.page("overview_samples", caption=caption, images=images)


def find_latest_samples(site: Site) -> tuple[str, list[tuple[str, str]]]:
    """Return a caption, and the prompts and URLs of a few samples.

    They come from a running training, or else from the recipe's last stage that has any.
    """
    home = site.home.look()
    for folder in running_trainings(site.home.uri):
        if (found := list_samples(site, run_of(folder)))["images"]:
            caption = f"The running training, at step {found['step']:,}"
            return caption, found["images"][:_SAMPLES]
    for name in reversed(home.project.recipe.trainings):
        images = list({row["prompt"]: url for row, url in read_fixed_samples(home, name)}.items())
        if not images and (made := home.find(f"training/{name}", None)):
            images = list_samples(site, run_of(made.folder))["images"]
        if images:
            images = images[:: len(images) // _SAMPLES or 1][:_SAMPLES]
            return f"Generated after the stage {name}", images
    return "Samples appear here once a model has trained.", []
