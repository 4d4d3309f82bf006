"""Serve the Review page, where users accept or reject EditCanvas benchmark samples (paper, appendix B)."""

from __future__ import annotations

import math
from collections import Counter
from functools import lru_cache
from typing import Annotated, Literal

from fastapi import APIRouter, Form, HTTPException, Query, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.home.reviews import read_decisions, store_decision
from nextscale.infra.files import storage
from nextscale.jobs.benchmarks.editcanvas.samples import Sample, read_samples
from nextscale.jobs.benchmarks.editcanvas.tasks import CATEGORIES
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot
from nextscale.pipelines.pages.data.pictures import LARGE, _respond_with_jpeg, address
from nextscale.pipelines.pages.site import Here, link

State = Literal["undecided", "accepted", "rejected"]

_PER_PAGE = 24
_ON_A_CARD = 512
"""The longer side, in pixels, of a sample's image on the Review page."""

routes = APIRouter()


@routes.get("/review/{name}")
def review(
    site: Here,
    name: str,
    state: State | None = None,
    category: str = "",
    page: Annotated[int, Query(ge=1)] = 1,
) -> Response:
    """Render a page of a benchmark's samples and their review decisions, filtered by state and category."""
    home, key = site.home.look(), f"samples/{name}"
    stage = home.stage(key)
    if (made := home.find(key, None)) is None:
        return site.page(
            "empty", title="Review", missing=f"The samples of {name} have not been built yet.", select=key
        )
    decisions, every = read_decisions(site.home.uri), _samples(made).values()
    samples = [(one, decisions.get(one.id, "undecided")) for one in every if category in ("", one.category)]
    found = [pair for pair in samples if state in (None, pair[1])]
    pages = max(1, math.ceil(len(found) / _PER_PAGE))
    page = min(page, pages)  # New decisions may have emptied the last page of undecided samples.
    return site.page(
        "review",
        name=name,
        stage=stage,
        only_accepted=getattr(home.project.recipe.benchmarks[name], "only_accepted", False),
        query={"state": state, "category": category},
        states=Counter(decision for _, decision in samples),
        categories=[one for one in CATEGORIES if any(sample.category == one for sample in every)],
        cards=[
            (sample, decision, address("sample", made, id=sample.id))
            for sample, decision in found[(page - 1) * _PER_PAGE : page * _PER_PAGE]
        ],
        page=page,
        pages=pages,
    )


@routes.post("/review/{name}")
def store(
    site: Here,
    name: str,
    sample: Annotated[list[str], Form()],
    decision: Annotated[State, Form()],
    state: State | None = None,
    category: str = "",
    page: int = 1,
) -> Response:
    """Store a review decision for the given samples, and redirect to the same page."""
    known = _samples(_find_samples_output(site.home.last_look(), f"samples/{name}"))
    if not known.keys() >= set(sample):
        raise HTTPException(404, f"{name} has no such sample. Reload the page: it may have been rebuilt.")
    store_decision(site.home.uri, sample, None if decision == "undecided" else decision)
    return RedirectResponse(link(f"/review/{name}", state=state, category=category, page=page), 303)


@routes.get("/sample/{key:path}")
def image(site: Here, key: str, id_: Annotated[str, Query(alias="id")], large: bool = False) -> Response:
    """Return a benchmark sample's image as a JPEG, at gallery size or, with `large`, at full-page size."""
    made = _find_samples_output(site.home.last_look(), key)
    if (sample := _samples(made).get(id_)) is None:
        raise HTTPException(404, "There is no such sample.")
    data = storage.read_bytes(storage.join(made.folder, "data", sample.image))
    return _respond_with_jpeg(data, LARGE if large else _ON_A_CARD)


def _find_samples_output(home: Snapshot, key: str) -> Made:
    if not key.startswith("samples/"):
        raise HTTPException(404, f"{key} has no samples.")
    return home.stage(key).output(None)


@lru_cache(4)
def _samples(made: Made) -> dict[str, Sample]:
    return {sample.id: sample for sample in read_samples(storage.join(made.folder, "data"))}
