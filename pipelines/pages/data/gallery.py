"""Serve the Data pages: a searchable gallery of each stage's records, and a detail page for each record."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated

from fastapi import APIRouter, Form, HTTPException, Path, Query, Request, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.lineage.trace import RecordTrace, restrict_to_pair
from nextscale.infra.families import BASE_FAMILY, SOURCE_SPECS, SPECS, families_with_records
from nextscale.infra.outputs.document import parse_id
from nextscale.pipelines.pages.common.home_models import open_for_request
from nextscale.pipelines.pages.common.lineage_graph import build_record_graph
from nextscale.pipelines.pages.common.model_snapshot import find_read_stage, is_current_output, view_as_model
from nextscale.pipelines.pages.common.snapshot import Snapshot, Stage
from nextscale.pipelines.pages.data.catalogues import TEXTS, Search
from nextscale.pipelines.pages.data.content_search import (
    DEFAULT_BEST,
    IMAGES_PER_CORE_SECOND,
    find_text_encoder,
    prepare_search,
)
from nextscale.pipelines.pages.data.corrections import describe_skipped
from nextscale.pipelines.pages.data.data_filters import Filters, read_filters
from nextscale.pipelines.pages.data.pictures import add_originals, cards
from nextscale.pipelines.pages.data.shown_corrections import read_log_or_empty
from nextscale.pipelines.pages.data.viewer import describe_record
from nextscale.pipelines.pages.site import Here, Site, link
from nextscale.pipelines.pages.training.queue_entry import QueueEntry
from nextscale.pipelines.workspace.lineage import trace_lineage
from nextscale.pipelines.workspace.models.labels import read_labels
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.work_estimate import duration

PAGE = 60
"""The number of records on one page of the gallery."""

TRACED_AT_ONCE = 1_000_000
"""The number of catalogue rows in a home above which a record's lineage loads only on a click."""

_START_SECONDS = 30
_ID = "^[0-9a-f]{16}$"

Typed = Annotated[str, Query(max_length=200)]

routes = APIRouter()


@routes.get("/data")
def last_stage(request: Request, site: Here, family: str = "") -> Response:
    """Redirect to the gallery of a family's dataset or, until that is built, of its latest records.

    The other parameters of the address are passed on, because they are the gallery's filters.
    """
    home = site.home.look()
    # A recipe may have a `t2i` source although it trains only on other data.
    trained = {one.family for stage in home.project.recipe.stages.values() for one in stage.portions.values()}
    family = family or min(home.opening_stages, key=lambda one: one not in trained, default=BASE_FAMILY)
    if family not in SPECS:
        raise HTTPException(404, f"There is no such family. The project has {', '.join(home.datasets)}.")
    if family not in home.opening_stages:
        select = ",".join(home.datasets[family].keys) if family in home.datasets else "t2i/captioned"
        return site.page("empty", title="Data", missing="Nothing has been curated yet.", select=select)
    filters = {name: value for name, value in request.query_params.items() if name != "family"}
    return RedirectResponse(link(f"/data/{home.opening_stages[family].key}", **filters))


@routes.get("/data/{key:path}")
def wall(
    request: Request,
    site: Here,
    key: str,
    drop: str = "",  # noqa: ARG001
    words: Typed = "",  # noqa: ARG001
    source: Typed = "",  # noqa: ARG001
    like: str = "",  # noqa: ARG001
    page: Annotated[int, Query(ge=1, le=10**9)] = 1,
    sort: Typed = "",
    score: Typed = "",
    low: Typed = "",  # noqa: ARG001
    high: Typed = "",  # noqa: ARG001
    model: Typed = "",
    skipped: Annotated[int, Query(ge=0)] = 0,
) -> Response:
    """Render one page of the gallery of a stage's records that match the search and the filters.

    `read_filters` describes the filters. `skipped` is the number of records that a correction has left alone.
    With a `model`, the gallery shows the records as that model read them. If the address opens a record in
    the viewer, and that record is on another page, the response redirects to that page.
    """
    home = site.home.look()
    shown = view_as_model(home, model)
    stage = find_read_stage(home, shown, key) if model else home.stage(key)
    if not stage.has_records:
        return site.page("empty", title="Data", missing=f"{key} has no records to show yet.", select=key)
    log, family = read_log_or_empty(site), str(stage.family)
    filters = read_filters(site.catalogues, home, stage, log, request.query_params)
    found = site.catalogues.search(filters.outputs, filters.search, filters.facets, (page - 1) * PAGE, PAGE)
    name = request.query_params.get("open")
    is_elsewhere = name and all(one.row["source"] != name for one in found.records)
    if is_elsewhere and (address := _find_page(site, stage, filters, request.query_params)):
        return RedirectResponse(address)
    tiles, hidden = (
        add_originals(shown, site.catalogues, stage, cards(shown, site.catalogues, found.records)),
        0,
    )
    if filters.data:
        reads = filters.data.count_reads([one.row["sample_id"] for one in found.records])
        tiles = [replace(one, reads=reads.get(one.record.row["sample_id"])) for one in tiles]
        gone = Search(
            packed_in=filters.search.packed_in,
            packs=filters.search.packs,
            ids=tuple(map(parse_id, home.forgotten)),
        )
        hidden = site.catalogues.search(filters.outputs, gone, {}, 0, 0).total
    is_current = stage.key in home.stages and stage.outputs == home.stages[stage.key].outputs
    is_current = is_current and is_current_output(home, filters.outputs[0])
    has_images = (
        is_current
        and family in families_with_records("image")
        and "perceptual_hash" in site.catalogues.columns(filters.outputs[0])
    )
    return site.page(
        "data",
        stages=[one for one in home.stages.values() if one.has_records],
        stage=stage,
        filters=filters,
        scores=site.catalogues.list_scores(filters.outputs),
        shown_scores=list(dict.fromkeys(filter(None, (sort.removeprefix("-"), score)))),
        has_words=_has_words(site, stage) or filters.outputs[0].has_further_texts,
        has_images=has_images,
        embedding_time=_estimate_embedding(home, family)
        if has_images and not find_text_encoder(home, family)
        else None,
        is_current=is_current,
        hidden=hidden,
        dataset=home.dataset_counts.get(family),
        families=SPECS,
        final=[one.key for one in home.document_stages() if one.family == family],
        lacks_details=(stage.asset.corrects or stage.key) == SPECS[family].names_only_stage
        and not filters.outputs[0].details,
        found=found,
        cards=tiles,
        log=log,
        skipped=describe_skipped(skipped),
        default_best=DEFAULT_BEST,
        start=(page - 1) * PAGE,
        page=page,
        pages=-(-found.total // PAGE),
    )


def _find_page(site: Site, stage: Stage, filters: Filters, query: Mapping[str, str]) -> str | None:
    """Return the address of the page with the record that a query opens, or None if it matches no filter."""
    path, drop = f"/data/{stage.key}", query.get("open_drop", "")
    if not query.get("drop") and drop in stage.outputs and stage.outputs[drop] not in filters.outputs:
        return link(path, **{**query, "drop": drop, "page": ""})
    position = site.catalogues.find_position(filters.outputs, filters.search, filters.facets, query["open"])
    if position is None or str(page := position // PAGE + 1) == query.get("page", "1"):
        return None
    return link(path, **{**query, "page": page})


def _estimate_embedding(home: Snapshot, family: str) -> str:
    """Return the time that embedding a family's images takes on this machine's CPU, in words."""
    images = home.stage(SOURCE_SPECS[family].measuring_stage).counts.kept
    return duration(_START_SECONDS + images / (IMAGES_PER_CORE_SECOND * (os.cpu_count() or 1)))


@routes.get("/search/prepare")
def prepare(site: Here, family: str) -> Response:
    """Load what a search by content needs. The gallery requests this in the background."""
    prepare_search(site.home.look(), family)
    return Response(status_code=204)


@routes.post("/embed")
def embed(site: Here, family: Annotated[str, Form()]) -> Response:
    """Start `nextscale search`, which computes the embeddings for searching a family's images by content."""
    if family not in families_with_records("image"):
        raise HTTPException(400, "Only single images can be searched by content.")
    site.commands.start("search", f"--family={family}")
    return RedirectResponse("/", 303)


@routes.get("/record/{key:path}")
def record(site: Here, key: str, source: str, drop: str = "", model: Typed = "") -> Response:
    """Render a record's own page, with its viewer and its lineage. See `describe_record` for `model`."""
    values = describe_record(site, key, source, drop, model)
    rows = sum(one.counts.total for one in site.home.last_look().stages.values())
    return site.page("record", is_large=rows > TRACED_AT_ONCE, **values)


@routes.get("/way/{sample}")
def way(site: Here, sample: Annotated[str, Path(pattern=_ID)]) -> Response:
    """Render a sample's lineage as a graph, like `nextscale trace`. This reads every catalogue."""
    home = site.home.look()
    workspace = open_for_request(home)
    found = trace_lineage(workspace, sample)
    assert isinstance(found, RecordTrace)
    graph = build_record_graph(
        home, restrict_to_pair(found, sample), stored_models(workspace), read_labels(site.home.uri)
    )
    return site.page("graph", graph=graph)


@routes.post("/forget")
def forget(site: Here, sample: Annotated[str, Form(pattern=_ID)]) -> Response:
    """Queue `nextscale forget` before any waiting training, to remove a record's documents from all packs."""
    site.commands.queue.submit([QueueEntry(action="forget", target=sample)], first=True)
    return RedirectResponse("/", 303)


def _has_words(site: Site, stage: Stage) -> bool:
    return any(name in TEXTS for name in site.catalogues.columns(next(iter(stage.outputs.values()))))
