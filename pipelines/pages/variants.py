"""Variants: the ablations of a recipe side by side, with their curves."""

from __future__ import annotations

from fastapi import APIRouter, HTTPException, Response

from nextscale.pipelines.pages._chart_lock import CHART_LOCK
from nextscale.pipelines.pages.site import Here
from nextscale.pipelines.workspace._comparison import HOW_TO_READ

routes = APIRouter()


@routes.get("/variants")
def variants(site: Here) -> Response:
    """What differs, the final metrics, and the curves of each training."""
    home = site.home.look()
    found = home.comparison if home.project.recipe.has_several_runs else None
    return site.page("variants", found=found, how_to_read=HOW_TO_READ)


@routes.get("/variants/curve")
def curve(site: Here, asset: str, name: str) -> Response:
    """One curve of a training, for all variants."""
    # Not when the server starts: it loads matplotlib.
    from nextscale.jobs.charts._bands import band_chart

    curves = site.home.last_look().comparison.curves_by_variant(asset, name)
    if not any(curves.values()):
        raise HTTPException(404, "No run has this curve.")
    with CHART_LOCK:
        return Response(band_chart(curves, name), media_type="image/png")
