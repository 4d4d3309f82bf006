"""Serve the gallery's export dialog, which exports all, the matching or the selected documents."""

from __future__ import annotations

from typing import Annotated, Literal

import pyarrow as pa
from fastapi import APIRouter, Form, Request, Response

from nextscale.assets.graph import families_read
from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS, ExportedFamily
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import digest
from nextscale.pipelines.datasets.choices import CROP_COLUMNS, Format, Images, list_exported_assets
from nextscale.pipelines.pages.data.corrections import Selection, report_or_redirect
from nextscale.pipelines.pages.data.dataset_download import (
    MAX_MEGABYTES,
    ExportContents,
    find_latest_export,
    reserve_export,
)
from nextscale.pipelines.pages.data.gallery_view import GalleryView
from nextscale.pipelines.pages.data.shown_corrections import read_log_or_empty
from nextscale.pipelines.pages.site import Here, Site, link

routes = APIRouter(prefix="/dataset")


@routes.get("/{family}")
def status(request: Request, site: Here, family: ExportedFamily) -> Response:
    """Render the export form, with the status of the family's last export.

    The query has the gallery's filters, and the key of its `stage`. The outcome of the last export command is
    shown only if the query has `watches`, because the dialog has seen that command start or run.
    """
    view, keys = _open_view(request, site, family)
    ready = [key for key in keys if view.home.stage(key).is_usable]
    outputs = [made for key in ready for made in view.home.stage(key).outputs.values()]
    is_filtered = ready and view.filters.chosen
    command = site.commands.read_exports().get(f"dataset of {family}")
    is_shown = command and (command.code is None or "watches" in request.query_params)
    return site.page(
        "dataset_export",
        family=family,
        keys=keys,
        formats=SPECS[family].export_formats,
        obstacle="" if ready else _explain_wait(site),
        is_building=_is_building(site),
        export=command if is_shown else None,
        latest=find_latest_export(site, family),
        version=_hash_dataset(view, ready),
        max_megabytes=MAX_MEGABYTES,
        unfinished=[key for key in keys if key not in ready],
        earlier_stage=None if view.stage.key in keys else view.stage.key,
        has_forgotten=bool(view.home.forgotten),
        pending=_count_pending(view, family, keys),
        has_crops=any(CROP_COLUMNS.intersection(site.catalogues.columns(made)) for made in outputs),
        total=len(view.find_kept_ids(ready, None)),
        matching=len(view.find_kept_ids(ready, view.list_names())) if is_filtered else None,
    )


@routes.post("/{family}")
def export(
    request: Request,
    site: Here,
    family: ExportedFamily,
    form: Annotated[Format, Form()],
    scope: Annotated[Literal["all", "view", "selection"], Form()] = "all",
    images: Annotated[Images, Form()] = "crops",
    selection: Selection = "",
) -> Response:
    """Start `nextscale export-dataset` into the home's `exports/`, or locally if the home is remote."""
    (view, keys), title = _open_view(request, site, family), f"dataset of {family}"
    if not (ready := [key for key in keys if view.home.stage(key).is_usable]):
        raise UserError(_explain_wait(site))
    if (last := site.commands.read_exports().get(title)) and last.code is None:
        raise UserError("another export of this family is running", fix="Wait until it has finished")
    ids = None if scope == "all" else _list_ids(view, ready, selection if scope == "selection" else None)
    out, total = reserve_export(site, family), len(view.find_kept_ids(ready, None))
    chosen = total if ids is None else len(ids)
    ExportContents(chosen=chosen, total=total, version=_hash_dataset(view, ready)).store(out)
    options = {"family": family, "format": form, "images": images, "out": str(out)}
    if ids is not None:
        options["records"] = f"{out}.records.txt"
        storage.publish_bytes(options["records"], "\n".join(ids).encode())
    site.commands.start_beside(title, ["export-dataset", *(f"--{k}={v}" for k, v in options.items())])
    return report_or_redirect(request, "The export has started.", link("/data", family=family))


def _open_view(request: Request, site: Site, family: str) -> tuple[GalleryView, list[str]]:
    """Return the view that a request's query describes, and the keys of the assets that an export reads."""
    home, query = site.home.look(), request.query_params
    keys = list_exported_assets(home.project.recipe, family, site.home.uri)
    stage = home.opening_stages.get(family) if "stage" not in query else None
    stage = stage or home.stage(query.get("stage", keys[0]))
    return GalleryView(site.catalogues, home, stage, read_log_or_empty(site), query), keys


def _count_pending(view: GalleryView, family: str, keys: list[str]) -> int:
    """Return the number of pending corrections for which `export-dataset` would refuse the export."""
    assets = [one.asset for one in view.home.stages.values()]
    read = {family, *families_read(assets, [one for one in assets if one.key in keys])}
    return sum(one.family in read for one in view.log.log.unapplied)


def _hash_dataset(view: GalleryView, keys: list[str]) -> str:
    """Return a hash of the outputs of some assets, which changes whenever their documents do."""
    return digest([made.content for key in keys for made in view.home.stage(key).outputs.values()])


def _list_ids(view: GalleryView, keys: list[str], selection: str | None) -> list[str]:
    """Return the sample ids to export: of the selected records or, for None, of the view's matches."""
    if selection is None:
        names = view.list_names()
    else:
        names = pa.array(one.row["source"] for one in view.read_selected(selection.split()))
    if not len(ids := view.find_kept_ids(keys, names)):
        raise UserError("none of these records is kept", fix="Keep them, and apply the corrections")
    return list(map(format_id, ids.to_pylist()))


def _is_building(site: Site) -> bool:
    return site.commands.is_busy() or any(one.state == "waiting" for one in site.commands.queue.read())


def _explain_wait(site: Site) -> str:
    if _is_building(site):
        return "The dataset is being built. You can export it as soon as that has finished."
    return "The dataset is not built for the current settings and corrections yet."
