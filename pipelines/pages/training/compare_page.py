"""Serve the Compare page, which shows a recipe's variants, or any stored models, side by side."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated

from fastapi import APIRouter, HTTPException, Query, Response
from fastapi.responses import RedirectResponse, StreamingResponse

from nextscale.infra.errors import UserError, one_line
from nextscale.infra.files import storage
from nextscale.pipelines.pages.common.chart_lock import CHART_LOCK
from nextscale.pipelines.pages.common.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.site import Here, Site, link
from nextscale.pipelines.pages.training.charts import describe_comparison
from nextscale.pipelines.pages.training.compare_families import Models, link_image, read_evaluating
from nextscale.pipelines.pages.training.queue_entry import QueueEntry
from nextscale.pipelines.workspace.models import family_comparison
from nextscale.pipelines.workspace.models.comparison import Comparison, compare
from nextscale.pipelines.workspace.models.current import find_current_model
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.run_metrics import Curve
from nextscale.pipelines.workspace.models.series import read_series

_PROMPTS = 8

LATEST = 6
"""The number of models that the page compares if none are named."""

routes = APIRouter()


@routes.get("/variants")
def variants(site: Here, models: Models = ()) -> Response:
    """Send the Compare page: first its frame with a progress bar, and then the comparison.

    Reading many models, or models in a bucket, can take seconds.
    """
    # The queue is read first, so that an evaluation that ends meanwhile makes the page load again.
    requests, home = site.commands.queue.read_or_empty(), site.home.look()
    home.comparisons.pop(models, None)  # A running training has new curves.
    workspace = open_for_request(home)
    for name in models:  # An unknown name must fail while the status can still say so.
        find_home_model(workspace, name, finished=False)
    start, end = bytes(site.page("variants").body).split(b"<!-- comparison -->")

    def send() -> Iterator[bytes]:
        yield start
        try:
            yield bytes(_render_comparison(site, models, requests).body)
        except Exception as error:
            site.home.distrust()  # A file may have been removed since the last snapshot.
            yield bytes(site.page("error", message=one_line(error), whole=False).body)
            if not isinstance(error, UserError):
                raise
        yield end

    return StreamingResponse(send(), media_type="text/html")


@routes.get("/variants/ticked")
def compare_ticked(site: Here, models: Models = ()) -> Response:
    """Redirect to the comparison of some models, with the current or else the oldest one as the baseline.

    A browser sends the ticked models in the order of their table, which starts with the newest.
    """
    workspace = open_for_request(site.home.look())
    current = find_current_model(stored_models(workspace))
    found = [find_home_model(workspace, name, finished=False) for name in models]
    found.sort(key=lambda one: (current is None or one.name != current.name, one.date))
    return RedirectResponse(link("/variants", model=[one.name for one in found]), 303)


def _render_comparison(site: Site, models: tuple[str, ...], requests: Sequence[QueueEntry]) -> Response:
    """Render the differing settings, the metrics and results by family, the curves and the samples."""
    found = _comparison(site, models)
    prompts = (
        list(dict.fromkeys(prompt for some in found.samples.values() for prompt in some)) if found else []
    )
    charts = (
        {
            asset: describe_comparison(sources, list(found.variants), len(found.seeds) > 1)
            for asset, sources in found.curve_sources.items()
        }
        if found
        else {}
    )
    prompts = prompts[:: len(prompts) // _PROMPTS or 1][:_PROMPTS]
    lacking = [found.variants[title].models[0] for title in found.computable] if found else []
    return site.page(
        "comparison",
        found=found,
        models=models,
        prompts=prompts,
        charts=charts,
        evaluating=read_evaluating(site, lacking, requests),
        link_image=link_image,
        how_to_read=family_comparison.HOW_TO_READ,
        measures=family_comparison.MEASURES,
    )


@routes.get("/variants/curve")
def curve(site: Here, asset: str, name: str, models: Models = ()) -> Response:
    """Render a PNG chart of one curve, such as the loss, for all variants, for embedding in other pages."""
    # This import loads matplotlib, which would slow down the server's start.
    from nextscale.jobs.common.charts.bands import band_chart

    found = _comparison(site, models)
    curves: dict[str, list[Curve]] = {variant: [] for variant in found.variants} if found else {}
    for one in found.curve_sources.get(asset, {}).get(name, []) if found else []:
        series = read_series(one.folder, [one.metric], one.last_step).values()
        curves[one.variant] += [own.to_dict() for own in series]
    if not any(curves.values()):
        raise HTTPException(404, "No run has this curve.")
    with CHART_LOCK:
        return Response(band_chart(curves, name), media_type="image/png")


@routes.get("/variants/sample")
def sample(site: Here, variant: str, number: Annotated[int, Query(ge=0)], models: Models = ()) -> Response:
    """Return the sample image with the index `number` that a variant's model generated."""
    found = _comparison(site, models)
    uris = list(found.samples.get(variant, {}).values()) if found else []
    if number >= len(uris):
        raise HTTPException(404, "There is no such image.")
    return Response(storage.read_bytes(uris[number]), media_type="image/png")


def _comparison(site: Site, models: tuple[str, ...]) -> Comparison | None:
    """Return the comparison of the named models or the recipe's variants, or None if there is none.

    The result is cached in the snapshot, for the page's image requests.
    """
    home = site.home.last_look()
    if home.project.recipe.has_several_runs and not models:
        return home.comparison
    if models not in home.comparisons:
        workspace = open_for_request(home)
        found = [find_home_model(workspace, name, finished=False) for name in models]
        if not (found or (found := stored_models(workspace)[-LATEST:])[1:]):
            return None
        home.comparisons[models] = compare(workspace, [one.title for one in found], with_curves=False)
    return home.comparisons[models]
