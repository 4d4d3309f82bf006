"""Serve the Add data page, on which a user names a folder, sees its contents, and curates or trains on it.

A browser sends only a path, and then the token of an inspection and the number of an offer. Every setting
comes from the server's own inspection.
"""

from __future__ import annotations

import json
import secrets
import threading
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Any

from fastapi import APIRouter, Form, HTTPException, Query, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.recipes import recipe_id
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY, SPECS
from nextscale.jobs.ingest.sources.places import roots
from nextscale.jobs.ingest.sources.settings import Mix
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import Override
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.site import Here, Site, link
from nextscale.pipelines.pages.training.queue_entry import QueueEntry
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.fit_finetune import has_placeholder
from nextscale.pipelines.workspace.recipes.recipe_changes import to_json
from nextscale.pipelines.workspace.work_estimate import duration, estimate_seconds

if TYPE_CHECKING:
    from nextscale.pipelines.pages.data.add_data_offers import Dataset, Offer

_KEPT_INSPECTIONS = 8
_ORIGIN = "the Add data page"


@dataclass(frozen=True)
class _Inspection:
    home: str
    datasets: list[Dataset]
    left_out: list[str]
    offers: list[Offer]
    recipe: str
    """The id of the home's recipe for which the offers were made."""
    estimates: dict[int, dict[str, Any]] = field(default_factory=dict)
    """The finished time estimates, by the number of their offer."""


_inspections: OrderedDict[str, _Inspection] = OrderedDict()
_estimating = threading.Lock()

routes = APIRouter(prefix="/start")


def is_empty(home: Snapshot) -> bool:
    """Return whether a home has only the recipe `demo` that `nextscale up` gives it, and no output."""
    return home.project.recipe.name == "demo" and not any(one.outputs for one in home.stages.values())


@routes.get("")
def start(site: Here, path: Annotated[str, Query(max_length=4096)] = "", inspection: str = "") -> Response:
    """Render the form that asks for a path or a URI, and the earlier inspection with this token.

    An expired inspection only fills in the form, because a link from another website must not read a path.
    """
    values: dict[str, Any] = {"token": "", "is_empty": is_empty(site.home.look())}
    if (found := _inspections.get(inspection)) and found.home == site.home.uri:
        if found.recipe != recipe_id(resume(site.home.uri).recipe):
            token = _store_inspection(site, found.datasets, found.left_out)
            return RedirectResponse(link("/start", path=path, inspection=token))
        values |= {"token": inspection, "found": found}
    folders = _list_folders(resume(site.home.uri).recipe)
    return site.page("start", path=path, families=SPECS, folders=folders, **values)


def _list_folders(recipe: Recipe) -> list[tuple[str, str, str]]:
    """Return the family, the name within a mix, and the location of each folder that a recipe reads."""
    shared = {name for name, source in recipe.sources if source == BASE_FAMILY}
    shared |= {BASE_FAMILY} if has_placeholder(recipe) else set()
    sources = ((family, one) for family, one in recipe.sources.given().items() if family not in shared)
    return [(family, root.part, root.folder) for family, one in sources for root in roots(one)]


@routes.post("/remove")
def remove(
    site: Here,
    family: Annotated[str, Form()],
    folder: Annotated[str, Form()],
    part: Annotated[str, Form()] = "",
) -> Response:
    """Take one folder out of the home's recipe, and keep the other parts of its source. Nothing is run."""
    with site.changing_recipe():
        recipe = resume(site.home.uri).recipe
        if (family, part, folder) not in (folders := _list_folders(recipe)) or len(folders) == 1:
            raise UserError("The project's folders have changed", fix="Reload the page")
        source = getattr(recipe.sources, family)
        left = (
            {name: one for name, one in source.parts.items() if name != part}
            if isinstance(source, Mix)
            else {}
        )
        rest = source.model_copy(update={"parts": left}) if len(left) > 1 else next(iter(left.values()), None)
        setting = f"sources.{family}={json.dumps(to_json(rest), ensure_ascii=False)}"
        draft_with_fit(site.home.uri, None, Override.of([setting], _ORIGIN)).keep_recipe()
    return RedirectResponse("/start", 303)


@routes.post("/inspect")
def inspect(site: Here, path: Annotated[str, Form(max_length=4096)]) -> Response:
    """Render what is at a path, with example records and the recipes that fit, and give it an address."""
    # This import loads the readers of all formats, which would slow down the server's start.
    from nextscale.pipelines.pages.data.add_data_offers import inspect_path

    token = _store_inspection(site, *inspect_path(path))
    response = site.page(
        "inspection",
        token=token,
        families=SPECS,
        found=_find(site, token),
        is_empty=is_empty(site.home.look()),
    )
    response.headers["HX-Push-Url"] = link("/start", path=path, inspection=token)
    return response


def _store_inspection(site: Site, datasets: list[Dataset], left_out: list[str]) -> str:
    """Keep the inspected datasets with their offers for the home's current recipe, and return their token."""
    from nextscale.pipelines.pages.data.add_data_offers import list_offers

    recipe, token = resume(site.home.uri).recipe, secrets.token_hex(16)
    offers = list(list_offers(datasets, None if is_empty(site.home.look()) else recipe))
    _inspections[token] = _Inspection(site.home.uri, datasets, left_out, offers, recipe_id(recipe))
    while len(_inspections) > _KEPT_INSPECTIONS:
        _inspections.popitem(last=False)
    return token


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
    estimates = _find(site, token).estimates
    _inspections.move_to_end(token)
    try:
        with _estimating:  # A reloaded page waits for the estimate that is under way, and does not repeat it.
            if offer not in estimates:
                # An abandoned inspection must not delay a newer one. A page that is still open asks again.
                if token != next(reversed(_inspections)):
                    return site.page("estimate", retry=link(f"/start/{token}/estimate", offer=offer))
                estimates[offer] = _estimate_offer(site, token, offer)
    except UserError as error:
        return site.page("estimate", problem=str(error))
    return site.page("estimate", problem="", **estimates[offer])


def _estimate_offer(site: Site, token: str, offer: int) -> dict[str, Any]:
    workspace = _draft(site, token, offer)
    assets, recipe = job_assets(workspace.recipe), workspace.recipe
    seconds = estimate_seconds(workspace, [one.key for one in assets])
    curation = [one.key for one in select(assets, _select_curation(workspace), upstream=True)]
    trained = {one.family for stage in recipe.stages.values() for one in stage.portions.values()}
    return {
        "curation": seconds and duration(sum(seconds[key] for key in curation)),
        "everything": seconds and duration(sum(seconds.values())),
        "untrained": sorted({one.family for one in _find(site, token).datasets} - trained),
    }


@routes.post("/{token}/run")
def run(site: Here, token: str, offer: int, train: Annotated[bool, Form()] = False) -> Response:
    """Make an offer the home's recipe, and queue its curation or, with `train`, everything."""
    with site.changing_recipe():
        if _find(site, token).recipe != recipe_id(resume(site.home.uri).recipe):
            raise UserError("The project's recipe has changed since this inspection", fix="Reload the page")
        workspace = _draft(site, token, offer)
        workspace.keep_recipe()
    site.commands.queue.submit(
        [QueueEntry(action="build", target="" if train else _select_curation(workspace))]
    )
    return RedirectResponse("/", 303)


def _find(site: Site, token: str) -> _Inspection:
    if (found := _inspections.get(token)) is None or found.home != site.home.uri:
        raise HTTPException(404, "This inspection has expired. Inspect the folder again.")
    return found


def _draft(site: Site, token: str, number: int) -> Workspace:
    if not 0 <= number < len(offers := _find(site, token).offers) or offers[number].problem:
        raise HTTPException(404, "There is no such recipe.")
    return draft_with_fit(
        site.home.uri, offers[number].recipe, Override.of(offers[number].overrides, _ORIGIN)
    )


def _select_curation(workspace: Workspace) -> str:
    assets = job_assets(workspace.recipe)
    return ",".join(one.key for one in assets if one.tokens and one.group.startswith("curation_"))
