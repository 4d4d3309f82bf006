"""Assemble the routes of the web UI into one ASGI application."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import quote

import dagster as dg
from fastapi import Depends, FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.staticfiles import StaticFiles
from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from nextscale.assets.execution.killed import find_killed_runs
from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import find_full_disk
from nextscale.jobs.generate.serve.api import create_api
from nextscale.pipelines.pages.common.commands import Commands
from nextscale.pipelines.pages.common.snapshot import SnapshotCache
from nextscale.pipelines.pages.data import (
    add_data,
    clips,
    composition,
    corrections,
    data_cards,
    dataset_download,
    dataset_export,
    gallery,
    pictures,
    thresholds,
    viewer,
)
from nextscale.pipelines.pages.data.catalogues import Catalogues
from nextscale.pipelines.pages.data.recounts import Recounts
from nextscale.pipelines.pages.generate import generate_page
from nextscale.pipelines.pages.generate.resumable import ResumableResponses
from nextscale.pipelines.pages.overview import overview_images, overview_page, schedules
from nextscale.pipelines.pages.settings import recipe_page, settings_page
from nextscale.pipelines.pages.site import Here, Site, refuse_switch
from nextscale.pipelines.pages.training import (
    benchmarks,
    charts,
    compare_page,
    data_changes,
    launch,
    launch_preview,
    model_page,
    review,
    training_page,
    watching,
)

_HEADERS = {
    # Even if markup from a caption got into a page, it could neither run nor load anything.
    "Content-Security-Policy": "default-src 'self'; img-src 'self' blob:; media-src blob:; "
    "base-uri 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-cache",
}


@contextmanager
def open_site(
    home: str,
    instance: dg.DagsterInstance,
    reload: Callable[[], None] = lambda: None,
    switch_trigger: Callable[[str, bool], None] = refuse_switch,
) -> Iterator[Site]:
    """Create the shared state of a home's web UI, and work through its queue, until the block ends.

    The UI's temporary files and processes end with the block. `Site` describes the two callbacks.
    """
    with (
        TemporaryDirectory(prefix="nextscale-pages-") as folder,
        closing(Recounts(Path(folder))) as recounts,
        closing(Commands(home, Path(folder))) as commands,
        commands.queue.work(partial(_has_live_runs, instance)),
    ):
        catalogues = Catalogues(Path(folder))
        yield Site(
            SnapshotCache(home, instance),
            catalogues,
            recounts,
            commands,
            reload,
            switch_trigger=switch_trigger,
        )


def _has_live_runs(instance: dg.DagsterInstance) -> bool:
    killed = find_killed_runs(instance)
    started = dg.RunsFilter(statuses=[dg.DagsterRunStatus.STARTING, dg.DagsterRunStatus.STARTED])
    return any(run.run_id not in killed for run in instance.get_runs(started, limit=len(killed) + 1))


def create_app(site: Site) -> ASGIApp:
    """Create the ASGI application of the web UI. It has no access control, so wrap it in a `Guard`."""
    app = FastAPI(openapi_url=None, dependencies=[Depends(_refuse_changes)])
    app.state.site = site
    for module in (
        overview_page,
        overview_images,
        gallery,
        viewer,
        clips,
        corrections,
        composition,
        thresholds,
        data_cards,
        training_page,
        model_page,
        watching,
        charts,
        schedules,
        compare_page,
        data_changes,
        benchmarks,
        review,
        pictures,
    ):
        app.include_router(module.routes)
    if not site.read_only:
        app.include_router(launch.routes)
        app.include_router(launch_preview.routes)
        app.include_router(add_data.routes)
        app.include_router(dataset_export.routes)
        app.include_router(dataset_download.routes)
        app.include_router(
            recipe_page.routes
        )  # A recipe names paths and servers, which visitors need not see.
        app.include_router(settings_page.routes)
        app.include_router(generate_page.routes)
        api = create_api(generate_page.HomeModels(site.home))
        api.add_middleware(ResumableResponses)
        app.mount("/v1", api)
    app.mount("/static", StaticFiles(directory=Path(__file__).parent / "static"))
    for kind in (UserError, HTTPException, RequestValidationError, Exception):
        app.add_exception_handler(kind, _explain)

    async def with_headers(scope: Scope, receive: Receive, send: Send) -> None:
        async def add(message: Message) -> None:
            if message["type"] == "http.response.start":
                for name, value in _HEADERS.items():
                    MutableHeaders(scope=message).setdefault(name, value)
            await send(message)

        await app(scope, receive, add)

    return with_headers


async def _refuse_changes(request: Request, site: Here) -> None:
    if site.read_only and request.method != "GET":
        raise HTTPException(403, "This shared UI is read-only.")


def _explain(request: Request, error: Exception) -> Response:
    """Render an exception as an error page, or as a page fragment if a script made the request.

    The header `X-Field` names the form field that the error is about, so that the page shows it there.
    """
    site: Site = request.app.state.site
    field = ""
    if isinstance(error, HTTPException):
        status, message = error.status_code, error.detail
    elif isinstance(error, RequestValidationError):
        status, message = 400, "; ".join(f"{one['loc'][-1]}: {one['msg']}" for one in error.errors())
        field = str(error.errors()[0]["loc"][-1])
    elif full := find_full_disk(error):
        status, message = 507, str(full)
    elif isinstance(error, UserError):
        status, message, field = 400, str(error), error.where
    else:
        status, message = 500, f"{type(error).__name__}: {error}. See the log of `nextscale up` for details."
    if status == 500 or (isinstance(error, UserError) and error.where.startswith(site.home.uri)):
        site.home.distrust()  # A file may have been removed since the last snapshot.
    response = site.page("error", status, message=message, whole="hx-request" not in request.headers)
    response.headers["X-Field"] = quote(field[:200], errors="replace")
    return response
