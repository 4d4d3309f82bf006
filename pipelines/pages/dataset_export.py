"""Serve the part of the Data page that exports a family's curated documents as a dataset."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from fastapi import APIRouter, Form, Response
from fastapi.responses import RedirectResponse

from nextscale.infra.config.settings import dagster_home
from nextscale.infra.files import storage
from nextscale.pipelines.pages.shown_corrections import read_log_or_empty
from nextscale.pipelines.pages.site import Here, link

FORMATS = {
    "t2i": ("imagefolder", "webdataset", "parquet"),
    "edit": ("parquet",),
    "understanding": ("parquet",),
}
"""The formats in which each family can be exported."""

Exported = Literal["t2i", "edit", "understanding"]

routes = APIRouter(prefix="/dataset")


@routes.get("/{family}")
def status(site: Here, family: Exported) -> Response:
    """Render the export form, with the status of the family's last export."""
    export = site.commands.read_exports().get(f"dataset of {family}")
    has_pending = bool(read_log_or_empty(site).unapplied)
    return site.page(
        "dataset_export", family=family, formats=FORMATS[family], export=export, has_pending=has_pending
    )


@routes.post("/{family}")
def export(
    site: Here, family: Exported, form: Annotated[Literal["imagefolder", "webdataset", "parquet"], Form()]
) -> Response:
    """Start `nextscale export-dataset` into the home's `exports/`, or locally if the home is remote."""
    home, name = site.home.uri, f"{family}-{datetime.now().astimezone():%Y%m%d-%H%M%S}"
    out = storage.join(dagster_home(home) if storage.is_remote(home) else home, "exports", name)
    arguments = ["export-dataset", f"--family={family}", f"--format={form}", f"--out={out}"]
    site.commands.start_beside(f"dataset of {family}", arguments)
    return RedirectResponse(link("/data", family=family), 303)
