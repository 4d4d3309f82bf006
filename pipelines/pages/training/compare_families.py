"""Serve the Compare page's images of held-out examples, and run the evaluations that its models lack."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Literal

from fastapi import APIRouter, Form, HTTPException, Path, Query, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.home.running_jobs import RunningJob, find_running_jobs
from nextscale.infra.families import FAMILIES
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import MANIFEST
from nextscale.pipelines.pages.common.commands import Told
from nextscale.pipelines.pages.common.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.site import Here, Site, link
from nextscale.pipelines.pages.training.queue_entry import QueueEntry

_MAX_MODELS = 20

Models = Annotated[tuple[str, ...], Query(alias="model", max_length=_MAX_MODELS)]
Hash = Annotated[str, Path(pattern="^[0-9a-f]{16}$")]

routes = APIRouter(prefix="/variants")


@dataclass(frozen=True)
class Evaluating:
    """The state of the evaluations that some compared models lack."""

    models: Sequence[str]
    request: QueueEntry | None
    """The queued request that evaluates one of the models."""
    told: Told | None
    """The status of that request's command, while it runs."""
    jobs: Sequence[RunningJob]

    @property
    def is_active(self) -> bool:
        """Whether the request is waiting or running."""
        return _is_active(self.request)


def read_evaluating(site: Site, models: Sequence[str], requests: Sequence[QueueEntry]) -> Evaluating:
    """Find the request that evaluates any of some models, and read its progress."""
    own = [one for one in requests if one.action == "evaluate" and set(one.target.split(", ")) & set(models)]
    request = max(own, key=_is_active, default=None)
    if request is None or request.state != "running":
        return Evaluating(models, request, None, [])
    return Evaluating(models, request, site.commands.told(), find_running_jobs(site.home.uri))


def link_image(folder: str, path: str) -> str:
    """Return the URL of an image, given the folder of its family evaluation and its path in that folder."""
    stage, _, output = folder.split("/")[-3:]
    return link(f"/variants/result/{output}/{path.removeprefix('data/')}", stage=stage)


@routes.get("/result/{output}/{family}/{example}/{role}.png")
def result(
    site: Here,
    stage: Annotated[str, Query(pattern=r"^[^/.][^/]*$", max_length=200)],
    output: Hash,
    family: str,
    example: Hash,
    role: Literal["input", "target", "generated"],
) -> Response:
    """Return an image of a held-out example from a family evaluation, which any recipe may have built."""
    folder = storage.join(site.home.uri, "evals", stage, "families", output)
    is_shown = family in FAMILIES and example not in site.home.last_look().forgotten
    is_shown = is_shown and storage.exists(storage.join(folder, MANIFEST))
    if is_shown and (
        data := storage.find_bytes(storage.join(folder, "data", family, example, f"{role}.png"))
    ):
        return Response(data, media_type="image/png")
    raise HTTPException(404, "There is no such image.")


@routes.post("/evaluate")
def evaluate(
    site: Here,
    lacking: Annotated[list[str], Form(max_length=_MAX_MODELS)],
    models: Annotated[tuple[str, ...], Form(alias="model", max_length=_MAX_MODELS)] = (),
) -> Response:
    """Queue `nextscale compare --evaluate` for the models in `lacking`, and return to the comparison."""
    workspace, queue = open_for_request(site.home.look()), site.commands.queue
    names = [find_home_model(workspace, name, finished=False).name for name in lacking]
    for earlier in (one for one in queue.read() if one.action == "evaluate"):
        covered = set(earlier.target.split(", "))
        if _is_active(earlier):
            names = [name for name in names if name not in covered]
        elif covered & set(names):
            queue.cancel(earlier.id)
    if names:
        queue.submit([QueueEntry(action="evaluate", target=", ".join(names))])
    return RedirectResponse(link("/variants", model=models), 303)


@routes.get("/evaluating")
def show_evaluating(site: Here, models: Models = ()) -> Response:
    """Render the progress of the evaluations of some models, or reload the page once they have ended."""
    evaluating = read_evaluating(site, models, site.commands.queue.read_or_empty())
    if not evaluating.is_active:
        return Response(headers={"HX-Refresh": "true"})
    return site.page("compare_progress", evaluating=evaluating)


def _is_active(request: QueueEntry | None) -> bool:
    return request is not None and request.state not in ("failed", "interrupted")
