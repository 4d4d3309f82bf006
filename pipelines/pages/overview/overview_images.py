"""Serve the images of the Overview page: a few records of each family, and the latest samples.

The page loads these parts after itself, so that it never waits for a catalogue.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import PurePosixPath
from random import Random
from typing import Annotated

from fastapi import APIRouter, HTTPException, Query, Response
from fastapi.responses import RedirectResponse

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.training.reporting.progress import running_trainings
from nextscale.jobs.ingest.sources.places import names_of, roots
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.pipelines.pages.common.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.common.snapshot import Snapshot, Stage
from nextscale.pipelines.pages.data.catalogues import Search
from nextscale.pipelines.pages.data.pictures import cards
from nextscale.pipelines.pages.site import Here, Site, link
from nextscale.pipelines.pages.training.training_page import read_fixed_samples
from nextscale.pipelines.pages.training.watching import list_samples
from nextscale.pipelines.workspace.models.current import find_current_model
from nextscale.pipelines.workspace.models.labels import run_of
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.stored_model import StoredModel

_RECORDS = 8
"""The number of records in a family's row."""

_CANDIDATES = 2000
"""The number of a stage's first records from which the rows are sampled. They lie in few shards."""

_SAMPLES = 6
_STALE = "These samples are stale: they come from other settings or inputs than those of the current recipe."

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
def find_file(site: Here, source: Annotated[str, Query(max_length=1024)]) -> Response:
    """Redirect to the page of the record with this path or name, or to a gallery if several match.

    If no record matches, render a page that says so.
    """
    source = source.strip()
    for stage, search in _plan_searches(site.home.look(), source):
        records = site.catalogues.search(stage.chosen(""), search, {}, 0, 2).records
        if len(records) == 1:
            drop, name = records[0].made.partition, records[0].row["source"]
            return RedirectResponse(link(f"/record/{stage.key}", drop=drop, source=name) + "#lineage")
        if records:
            return RedirectResponse(link(f"/data/{stage.key}", source=search.source))
    return site.page("no_such_file", source=source)


def _plan_searches(home: Snapshot, text: str) -> Iterator[tuple[Stage, Search]]:
    """Yield the searches for a file's path or for a part of its name, starting with the most exact one."""
    if not text or "\0" in text:
        return
    sources = {str(family): one for family, one in home.project.recipe.sources.given().items()}
    for family, stage in home.opening_stages.items():
        for name in _list_names(sources[family], text) if family in sources else ():
            yield stage, Search(among=(name,))
            yield stage, Search(source=f"{name}#")  # A video, a tar or a table holds several records.
    for stage in home.opening_stages.values():
        yield stage, Search(source=text)


def _list_names(source: Source, text: str) -> list[str]:
    """Return the names that the file at a path has in a source.

    The browser has no working folder, so a relative path may start from any folder above the source's.
    """
    paths = [storage.absolute(text)] if storage.is_absolute(text) or text.startswith("~/") else []
    if not paths and "/" in text:
        tail = re.sub(r"^(\.\.?/)+", "", text)
        above = (one for root in roots(source) for one in PurePosixPath(root.folder).parents)
        paths = [str(one / tail) for one in above]
    return [name for path in paths for name in names_of(source, path) if name != path]


@routes.get("/samples")
def show_samples(site: Here) -> Response:
    """Render the latest samples."""
    caption, images = find_latest_samples(site)
    return site.page("overview_samples", caption=caption, images=images)


@routes.get("/sample")
def show_sample(site: Here, model: str, number: Annotated[int, Query(ge=0)]) -> Response:
    """Return the image that a stored model's evaluation generated for the prompt with the index `number`."""
    found = find_home_model(open_for_request(site.home.last_look()), model)
    uris = list(_read_evaluation_samples(found).values())
    if number >= len(uris):
        raise HTTPException(404, "There is no such image.")
    return Response(storage.read_bytes(uris[number]), media_type="image/png")


def find_latest_samples(site: Site) -> tuple[str, list[tuple[str, str]]]:
    """Return a caption, and the prompts and URLs of a few samples.

    They come from a running training, or else from the current model or the last stage before it. The
    caption says if the samples are stale.
    """
    home = site.home.look()
    for folder in running_trainings(site.home.uri):
        if (found := list_samples(site, run_of(folder)))["images"]:
            caption = f"The running training, at step {found['step']:,}"
            return caption, found["images"][:_SAMPLES]
    trainings = home.project.recipe.trainings
    with suppress(UserError):  # The Training page reports a damaged file.
        if current := find_current_model(stored_models(open_for_request(home))):
            if not current.stored.is_current:  # The outputs of the recipe's assets may be those of a trial.
                images = [
                    (prompt, link("/overview/sample", model=current.name, number=number))
                    for number, prompt in enumerate(_read_evaluation_samples(current))
                ] or list_samples(site, run_of(current.place.folder))["images"]
                if not images:
                    return f"There are no samples of {current.title}", []
                return f"Generated by {current.title}. {_STALE}", _spread(images)
            trainings = trainings[: trainings.index(current.stage) + 1]
    for name in reversed(trainings):
        images = list({row["prompt"]: url for row, url in read_fixed_samples(home, name)}.items())
        key = f"evaluation/{name}/fixed_prompts" if images else f"training/{name}"
        if not images and (made := home.find(key, None)):
            images = list_samples(site, run_of(made.folder))["images"]
        if images:
            note = f". {_STALE}" if home.stages[key].is_superseded else ""
            return f"Generated after the stage {name}{note}", _spread(images)
    return "Samples appear here once a model has trained.", []


def _read_evaluation_samples(model: StoredModel) -> dict[str, str]:
    """Return the URI of one image for each fixed prompt, or nothing if no evaluation has finished."""
    place = model.evaluated("fixed_prompts")
    return model.samples() if place and place.manifest else {}


def _spread(images: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Choose as many samples as the page shows, at even distances in the list."""
    return images[:: len(images) // _SAMPLES or 1][:_SAMPLES]
