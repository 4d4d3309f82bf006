"""Serve the part of the Compare page that shows how the data of two models differs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, Literal

from fastapi import APIRouter, HTTPException, Path, Query, Response

from nextscale.assets.lineage.home import input_folders
from nextscale.infra.document import Document, ImageSegment, format_id
from nextscale.pipelines.pages.home import Made, Snapshot
from nextscale.pipelines.pages.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.pictures import SMALL, _member, _respond_with_jpeg
from nextscale.pipelines.pages.site import Here, link
from nextscale.pipelines.workspace.home import Workspace

_PAGE = 24
_MAX_IMAGES = 4

Change = Literal["added", "removed", "changed"]

routes = APIRouter(prefix="/variants/data")


@dataclass(frozen=True)
class ChangedRecord:
    """A document that differs between two models. Its texts are None for the model that lacks it."""

    family: str
    source: str
    images: list[str]
    """The URLs of its images."""
    before: list[str] | None
    after: list[str] | None


@routes.get("")
def changes(
    site: Here,
    first: str,
    second: str,
    change: Change | None = None,
    page: Annotated[int, Query(ge=1, le=10**9)] = 1,
) -> Response:
    """Render the documents that the second model's data has gained, lost, or has with another text."""
    home = site.home.look()
    workspace = open_for_request(home)
    outputs = [_find_documents(home, workspace, name) for name in (first, second)]
    counts, records = dict[str, int](), dict[str, list[ChangedRecord]]()
    if all(outputs):
        # An output that both models have read cannot make a difference.
        old, new = ([one for one in own if one not in other] for own, other in (outputs, outputs[::-1]))
        counts, rows = site.catalogues.compare_texts(old, new, (page - 1) * _PAGE, _PAGE)
        for row in (row for row in rows if change in (None, row["change"])):
            name, made = (
                (first, old[row["file"]]) if row["change"] == "removed" else (second, new[row["file"]])
            )
            records.setdefault(row["change"], []).append(_describe(home, name, made, row))
    titles = [find_home_model(workspace, name, finished=False).title for name in (first, second)]
    query = {"first": first, "second": second}
    return site.page(
        "data_changes",
        is_known=all(outputs),
        counts=counts,
        records=records,
        titles=titles,
        query=query,
        change=change,
        page=page,
        page_size=_PAGE,
    )


@routes.get("/image/{sample}")
def image(
    site: Here,
    sample: Annotated[str, Path(pattern="^[0-9a-f]{16}$")],
    model: str,
    output: str,
    path: str,
    number: int,
) -> Response:
    """Return an image of a document in a model's data, which an earlier recipe may have curated."""
    home = site.home.last_look()
    for made in _find_documents(home, open_for_request(home), model) if sample not in home.forgotten else ():
        if made.content == output and path in made.manifest.paths(".tar"):
            for member in _list_images(made, path, sample)[number : number + 1]:
                return _respond_with_jpeg(_member(made, path, member), SMALL)
    raise HTTPException(404, "There is no such image.")


def _find_documents(home: Snapshot, workspace: Workspace, name: str) -> list[Made]:
    """Return the curated documents from which a model's packs were made, or [] if some are missing."""
    if name not in home.model_documents:
        places = {one.place.folder: one.place for one in workspace.stored(["curated", "tokens", "packs"])}
        packs = places.get(find_home_model(workspace, name, finished=False).packs or "")
        tokens = [places.get(one) for one in input_folders(packs) if "/tokens/" in one] if packs else []
        folders = [folder for one in tokens if one for folder in input_folders(one) if "/curated/" in folder]
        found = [places.get(folder) for folder in dict.fromkeys(folders)]
        made = [
            Made(one.folder, one.manifest.hash, one.asset, one.partition, one.manifest)
            for one in found
            if one and one.manifest
        ]
        home.model_documents[name] = made if all(tokens) and len(made) == len(found) else []
    return home.model_documents[name]


def _describe(home: Snapshot, model: str, made: Made, row: dict[str, Any]) -> ChangedRecord:
    sample, family = format_id(row["sample_id"]), made.asset.key.partition("/")[0]
    if sample in home.forgotten:
        return ChangedRecord(family, "a forgotten record", [], None, None)
    urls = [
        link(
            f"/variants/data/image/{sample}", model=model, output=made.content, path=row["tar"], number=number
        )
        for number in range(min(_MAX_IMAGES, len(_list_images(made, row["tar"], sample))))
    ]
    return ChangedRecord(family, row["source"], urls, row["before"], row["after"])


def _list_images(made: Made, path: str, sample: str) -> list[str]:
    data = _member(made, path, f"{sample}.json")
    segments = Document.model_validate_json(data).segments if data else ()
    return [one.member for one in segments if isinstance(one, ImageSegment)]
