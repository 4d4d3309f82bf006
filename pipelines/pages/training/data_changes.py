"""Serve the part of the Compare page that shows how the data of two models differs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from fastapi import APIRouter, HTTPException, Path, Query, Response

from nextscale.infra.outputs.document import Document, ImageSegment, format_id
from nextscale.pipelines.pages.common.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.common.model_snapshot import view_as_model
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot
from nextscale.pipelines.pages.data.pictures import SMALL, _member, _respond_with_jpeg
from nextscale.pipelines.pages.site import Here, link
from nextscale.pipelines.workspace.data.data_differences import Change, Difference, compare_data
from nextscale.pipelines.workspace.models.model_data import find_packed_data

_PAGE = 24
_MAX_IMAGES = 4


routes = APIRouter(prefix="/variants/data")


@dataclass(frozen=True)
class ChangedRecord:
    """A source record that differs between two models. Its texts are None for the model that lacks it."""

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
    """Render the source records that the second model's data has gained, lost or changed."""
    home = site.home.look()
    workspace = open_for_request(home)
    named = [find_home_model(workspace, name, finished=False) for name in (first, second)]
    # GRPO reads no packs, so its data is the data of the training that it started from.
    models = [
        one if one.packs else next((own for own in reversed(one.trainings()) if own.packs), one)
        for one in named
    ]
    old, new = (find_packed_data(workspace, one.packs) for one in models)
    counts, shown = dict[Change, int](), list[Difference]()
    if old and new:
        with compare_data(old, new) as comparison:
            counts, shown = comparison.count_changes(), comparison.read_page((page - 1) * _PAGE, _PAGE)
    records = {
        kind: [_describe(home, models[bool(one.after)].name, one) for one in shown if one.change == kind]
        for kind in counts
        if change in (None, kind)
    }
    query = {"first": first, "second": second}
    return site.page(
        "data_changes",
        unknown=[one.title for one, data in zip(models, (old, new), strict=True) if not data],
        inherited={one.title: own.title for one, own in zip(named, models, strict=True) if one is not own},
        counts=counts,
        records=records,
        titles=[one.title for one in models],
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
    stages = view_as_model(home, model).stages.values() if sample not in home.forgotten else ()
    for made in (made for stage in stages for made in stage.outputs.values()):
        if made.content == output and path in made.manifest.paths(".tar"):
            for member in _list_images(made, path, sample)[number : number + 1]:
                return _respond_with_jpeg(_member(made, path, member), SMALL)
    raise HTTPException(404, "There is no such image.")


def _describe(home: Snapshot, model: str, found: Difference) -> ChangedRecord:
    """Describe a record by its first differing document, which is in the data of `model`."""
    before, after = (
        [one for one in some if format_id(one.sample_id) not in home.forgotten]
        for some in (found.before, found.after)
    )
    if not (shown := after if found.after else before):
        return ChangedRecord(found.family, "a forgotten record", [], None, None)
    place, tar, sample = shown[0].place, shown[0].tar, format_id(shown[0].sample_id)
    made = view_as_model(home, model).stage(place.asset.key).output(place.partition)
    urls = [
        link(f"/variants/data/image/{sample}", model=model, output=made.content, path=tar, number=number)
        for number in range(min(_MAX_IMAGES, len(_list_images(made, tar, sample))))
    ]
    old, new = (some[0].texts if some else None for some in (before, after))
    return ChangedRecord(found.family, found.source, urls, old, new)


def _list_images(made: Made, path: str, sample: str) -> list[str]:
    data = _member(made, path, f"{sample}.json")
    segments = Document.model_validate_json(data).segments if data else ()
    return [one.member for one in segments if isinstance(one, ImageSegment)]
