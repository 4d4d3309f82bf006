"""Serve the Data cards page, which shows the data card of each training stage."""

from __future__ import annotations

from fastapi import APIRouter, Response
from markdown_it import MarkdownIt

from nextscale.pipelines.pages.common.snapshot import MOST_RECORDS, Snapshot
from nextscale.pipelines.pages.site import Here
from nextscale.pipelines.workspace.models.data_cards import card_of

_MARKDOWN = MarkdownIt("commonmark", {"html": False}).enable("table").disable("image")

routes = APIRouter()


@routes.get("/cards")
def cards(site: Here, stage: str = "") -> Response:
    """Render the data card of a training stage, by default the last stage that is packed."""
    home = site.home.look()
    stages = [name for name in home.project.recipe.stages if _packs(home, name)]
    stage = stage if stage in stages else next(reversed(stages), "")
    return site.page(
        "cards",
        stages=stages,
        stage=stage,
        card=_as_html(home, stage) if stage else None,
        has_packs=any(home.stages[f"packs/{name}"].outputs for name in home.project.recipe.stages),
    )


def _packs(home: Snapshot, stage: str) -> str | None:
    """Return the folder of a stage's packs, or None if the current recipe has not built them."""
    packs = home.stages[f"packs/{stage}"]
    return packs.outputs[None].folder if packs.outputs and not packs.is_superseded else None


def _as_html(home: Snapshot, stage: str) -> str | None:
    """Render a stage's data card as HTML.

    Return None if no job has written the card and the stage is too large to compute it during a request.
    """
    from nextscale.jobs.pack.data_cards.markdown import as_markdown

    written = home.stages.get(f"cards/{stage}")
    if not (written and written.is_usable) and home.stages[f"packs/{stage}"].counts.total > MOST_RECORDS:
        return None
    card = card_of(home.project, home.places, home.project.recipe, stage, str(_packs(home, stage)))
    return str(_MARKDOWN.render(as_markdown(card)))
