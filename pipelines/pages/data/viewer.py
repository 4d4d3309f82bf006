"""Serve the viewer, which shows one record over the gallery or on a page of its own."""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter, HTTPException, Response

from nextscale.assets.columns import describe_column
from nextscale.infra.outputs.document import format_id
from nextscale.pipelines.pages.common.model_snapshot import is_current_output, view_as_model
from nextscale.pipelines.pages.data.catalogues import Row, hash_text
from nextscale.pipelines.pages.data.pictures import LARGE, add_originals, cards
from nextscale.pipelines.pages.data.record_texts import read_current_texts
from nextscale.pipelines.pages.data.rejections import explain_rejection
from nextscale.pipelines.pages.data.shown_corrections import read_log_or_empty
from nextscale.pipelines.pages.data.viewer_media import choose_media
from nextscale.pipelines.pages.site import Here, Site
from nextscale.pipelines.workspace.data.corrections import explain_refusal

_HASHES = ("sample_id", "duplicate_of", "perceptual_hash")
_LABELS = ("topic", "subtopic", "task", "subset", "class")

routes = APIRouter()


@routes.get("/viewer/{key:path}")
def viewer(site: Here, key: str, source: str, drop: str = "", model: str = "") -> Response:
    """Render the viewer of one record, as a fragment for the gallery's dialog."""
    return site.page("viewer", **describe_record(site, key, source, drop, model))


def describe_record(site: Site, key: str, source: str, drop: str, model: str) -> dict[str, Any]:
    """Return the values of the template `viewer.html` for a record, or raise HTTP 404 if there is none.

    With a `model`, they show the record as that model read it. Only current data can be corrected.
    """
    current = site.home.look()
    home = view_as_model(current, model)
    stage = home.stage(key)
    found = site.catalogues.named(stage.chosen(drop) if stage.has_records else [], [source]).get(source)
    if found is None:
        message = f"{key} has no record with this name; an earlier stage may have rejected it."
        raise HTTPException(404, message)
    (card,) = add_originals(home, site.catalogues, stage, cards(home, site.catalogues, [found], LARGE))
    log, family = read_log_or_empty(site), str(stage.family)
    texts = read_current_texts(site.catalogues, home, family, [found], log)[found.row["sample_id"]]
    return {
        "stage": stage,
        "card": card,
        "is_current": is_current_output(current, found.made),
        "log": log,
        "texts": [(text, hash_text(text)) for text in texts],
        "refusal": explain_refusal(home.project.recipe, key, found.row),
        "rejection": None if card.forgotten else explain_rejection(home, stage, found.row),
        "media": choose_media(home, family, card),
        "columns": {} if card.forgotten else _group_columns(key, found.row),
    }


def _group_columns(key: str, row: Row) -> dict[str, list[tuple[str, Any, str | None]]]:
    """Return the name, value and description of a row's columns, under the viewer's two headings."""
    groups: dict[str, list[tuple[str, Any, str | None]]] = {"Scores": [], "Details": []}
    for name, value in sorted(row.items(), key=lambda pair: pair[0] not in _LABELS):
        if value not in (None, "") and not isinstance(value, bytes):
            group = groups["Scores" if isinstance(value, float) or name in _LABELS else "Details"]
            group.append((name, format_id(value) if name in _HASHES else value, describe_column(key, name)))
    return groups
