"""Turn the filters in a Data page's URL into a search, for showing the records and for correcting them."""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from nextscale.infra.errors import UserError
from nextscale.pipelines.pages.catalogues import FACETS, Search
from nextscale.pipelines.pages.content_search import rank_by_image, rank_by_text
from nextscale.pipelines.pages.home import Made, Snapshot, Stage
from nextscale.pipelines.pages.model_snapshot import find_phase, require_data
from nextscale.pipelines.pages.shown_corrections import read_log_or_empty
from nextscale.pipelines.pages.site import Site
from nextscale.pipelines.workspace.corrections import ONE_TEXT
from nextscale.pipelines.workspace.model_data import PackedData, find_model_data
from nextscale.pipelines.workspace.stored_model import StoredModel

_FIELDS = ("drop", "words", "content", "source", "like", "sort", "score", "low", "high", "model")
_MAX_LENGTH = 200


@dataclass(frozen=True)
class Filters:
    """The validated filters of a stage's gallery."""

    query: dict[str, str]
    """The value of each field of the URL, including the facets."""
    outputs: tuple[Made, ...]
    search: Search
    facets: dict[str, str]
    encoder: str
    """The name of the encoder that has ranked the records, or "" if they are not ranked."""
    model: StoredModel | None
    data: PackedData | None
    """The data of that model."""


def read_filters(site: Site, home: Snapshot, stage: Stage, given: Mapping[str, str]) -> Filters:
    """Validate the query parameters of a stage's gallery, and rank its images if the parameters ask for that.

    `sort` is a score, after a minus for descending order. `low` and `high` limit the score named `score`, and
    `model` keeps the records that this model has read. `content` is a text, and `like` the name of an image.

    Raises:
        UserError: a parameter is invalid.
    """
    query = {name: given.get(name, "") for name in _FIELDS}
    outputs, sort, score = stage.chosen(query["drop"]), query["sort"], query["score"]
    scores = site.catalogues.list_scores(outputs)
    if (query["low"] or query["high"]) and not score:
        raise UserError("a limit needs a score", "score", "Choose one, or clear the limits")
    for field, name in (("sort", sort[1:] if sort[:1] == "-" and sort[1:] else sort), ("score", score)):
        if name and name not in scores:
            raise UserError(f"{stage.key} has no score {name!r}", field, f"Use one of: {', '.join(scores)}")
    ranking, family = None, str(stage.family)
    if content := query["content"].strip()[:_MAX_LENGTH]:
        ranking = rank_by_text(home, family, content)
    elif query["like"]:
        ranking = rank_by_image(home, family, query["like"])
    limits = score, _parse_limit("low", query["low"]), _parse_limit("high", query["high"])
    search = Search(
        query["words"], query["source"], ranking.sources if ranking else None, sort, limits if score else None
    )
    search = _add_corrected_texts(site, search, family) if search.words and not query["model"] else search
    model = find_phase(home, query["model"]) if query["model"] else None
    data = require_data(model, find_model_data(model)) if model else None
    facets = {name: value for name in FACETS if (value := given.get(name))}
    search = _limit_to_model(site, search, data) if data else search
    return Filters(query | facets, outputs, search, facets, ranking.encoder if ranking else "", model, data)


def _add_corrected_texts(site: Site, search: Search, family: str) -> Search:
    """Let a search for words see the corrected texts, which the gallery shows before they are applied."""
    corrections = read_log_or_empty(site).wanted.get(family, {})
    texts = tuple((id_, " ".join(one.texts.values())) for id_, one in corrections.items() if one.texts)
    return replace(search, corrected=texts, are_replaced=family in ONE_TEXT)


def _parse_limit(field: str, text: str) -> float | None:
    """Convert a limit of a score to a number. An empty text means no limit."""
    with suppress(ValueError):
        if not text or not math.isnan(float(text)):
            return float(text) if text else None
    raise UserError(f"cannot be {text!r}", field, "Give a number, or leave it empty")


def _limit_to_model(site: Site, search: Search, data: PackedData) -> Search:
    """Limit a search to the records that a model has read or, if that is unknown, to those in its packs."""
    packs, reading = data.packs, data.reading
    assert packs.manifest is not None
    made = Made(packs.folder, packs.manifest.hash, packs.asset, None, packs.manifest)
    paths = (path for path in packs.manifest.paths(".parquet") if path.startswith("data/catalogue"))
    read = reading.list_read_packs() if reading else None
    return replace(
        search,
        packed_in=tuple(site.catalogues.local(made, path) for path in paths),
        packs=None if reading is None or read is None or len(read) == len(reading.numbers) else tuple(read),
    )
