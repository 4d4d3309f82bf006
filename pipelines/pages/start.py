"""Serve the Add data page, on which a user names a folder, sees its contents, and curates or trains on it.

A browser sends only a path, and then the token of an inspection and the number of an offer. Every setting
comes from the server's own inspection.
"""

from __future__ import annotations

import secrets
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated

from fastapi import APIRouter, Form, HTTPException, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.graph import job_assets
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError
from nextscale.pipelines.pages.home import Snapshot
from nextscale.pipelines.pages.launch_request import LaunchRequest
from nextscale.pipelines.pages.site import Here, Site
from nextscale.pipelines.workspace.fit import draft_with_fit
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.work_estimate import duration, estimate_seconds

if TYPE_CHECKING:
    from nextscale.pipelines.pages.start_offers import Dataset, Offer

_KEPT_INSPECTIONS = 8


@dataclass(frozen=True)
class _Inspection:
    home: str
    datasets: list[Dataset]
    offers: list[Offer]


_inspections: OrderedDict[str, _Inspection] = OrderedDict()

routes = APIRouter(prefix="/start")


def is_empty(home: Snapshot) -> bool:
    """Return whether a home has only the recipe `demo` that `nextscale up` gives it, and no output."""
    return home.project.recipe.name == "demo" and not any(one.outputs for one in home.stages.values())


@routes.get("")
def start(site: Here) -> Response:
    """Render the form that asks for a path or a URI."""
    return site.page("start", is_empty=is_empty(site.home.look()))


@routes.post("/inspect")
def inspect(site: Here, path: Annotated[str, Form(max_length=4096)]) -> Response:
    """Render what is at a path, with example records and the recipes that fit."""
    # This import loads the readers of all formats, which would slow down the server's start.
    from nextscale.pipelines.pages.start_offers import inspect_path, list_offers

    home, (datasets, left_out) = site.home.look(), inspect_path(path)
    offers = list(list_offers(datasets, None if is_empty(home) else home.project.recipe))
    token = secrets.token_hex(16)
    _inspections[token] = _Inspection(site.home.uri, datasets, offers)
    while len(_inspections) > _KEPT_INSPECTIONS:
        _inspections.popitem(last=False)
    return site.page(
        "inspection",
        token=token,
        datasets=datasets,
        left_out=left_out,
        offers=offers,
        is_empty=is_empty(home),
    )


@routes.get("/{token}/image")
def image(site: Here, token: str, dataset: int, example: int, number: int) -> Response:
    """Return an image of an example record."""
    try:
        return Response(
            _find(site, token).datasets[dataset].examples[example][1][number], media_type="image/jpeg"
        )
    except IndexError as error:
        raise HTTPException(404, "There is no such image.") from error


@routes.get("/{token}/estimate")
def estimate(site: Here, token: str, offer: int) -> Response:
    """Render the times that curating and training take on this machine, or why an offer does not work."""
    try:
        workspace = _draft(site, token, offer, downloads=False)
    except UserError as error:
        return site.page("estimate", problem=str(error))
    assets, recipe = job_assets(workspace.recipe), workspace.recipe
    seconds = estimate_seconds(workspace, [one.key for one in assets])
    curation = [one.key for one in select(assets, _select_curation(workspace), upstream=True)]
    trained = {one.family for stage in recipe.stages.values() for one in stage.portions.values()}
    return site.page(
        "estimate",
        problem="",
        curation=seconds and duration(sum(seconds[key] for key in curation)),
        everything=seconds and duration(sum(seconds.values())),
        untrained=sorted({one.family for one in _find(site, token).datasets} - trained),
    )


@routes.post("/{token}/run")
def run(site: Here, token: str, offer: int, train: Annotated[bool, Form()] = False) -> Response:
    """Make an offer the home's recipe, and queue its curation or, with `train`, everything."""
    site.commands.require_settled()
    workspace = _draft(site, token, offer, downloads=True)
    workspace.keep_recipe()
    site.home.look()  # This refreshes Dagster's local copy of a remote recipe.
    site.reload()
    site.commands.queue.submit(
        [LaunchRequest(action="build", target="" if train else _select_curation(workspace))]
    )
    return RedirectResponse("/", 303)


def _find(site: Site, token: str) -> _Inspection:
    if (found := _inspections.get(token)) is None or found.home != site.home.uri:
        raise HTTPException(404, "This inspection has expired. Inspect the folder again.")
    return found


def _draft(site: Site, token: str, number: int, downloads: bool) -> Workspace:
    if not 0 <= number < len(offers := _find(site, token).offers) or offers[number].problem:
        raise HTTPException(404, "There is no such recipe.")
    return draft_with_fit(site.home.uri, offers[number].recipe, offers[number].overrides, downloads=downloads)


def _select_curation(workspace: Workspace) -> str:
    assets = job_assets(workspace.recipe)
    return ",".join(one.key for one in assets if one.tokens and one.group.startswith("curation_"))
