"""Turn the filters in a gallery's address into a search of a stage's catalogues."""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from nextscale.assets.home.corrections import MAX_RECORDS
from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS
from nextscale.pipelines.pages.common.model_snapshot import find_phase, require_data
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot, Stage
from nextscale.pipelines.pages.data.catalogues import FACETS, Catalogues, Search
from nextscale.pipelines.pages.data.content_search import (
    DEFAULT_BEST,
    Candidates,
    Query,
    Ranking,
    rank_records,
)
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections
from nextscale.pipelines.workspace.models.model_data import PackedData, find_model_data
from nextscale.pipelines.workspace.models.stored_model import StoredModel

_NARROWING = ("drop", "words", "content", "source", "like", "score")
_QUALIFIERS = {"score": ("low", "high"), "content": ("cutoff", "best"), "like": ("cutoff", "best")}

SELECTING_FIELDS = (*_NARROWING, "low", "high", "cutoff", "best", "model")
"""The parameters that decide which records match, besides the facets."""

_MAX_LENGTH = 200


@dataclass(frozen=True)
class Filters:
    """The validated filters of a stage's gallery."""

    query: dict[str, str]
    """The value of each field of the URL, including the facets."""
    outputs: tuple[Made, ...]
    search: Search
    facets: dict[str, str]
    ranking: Ranking | None
    """The result of the search by similarity, if there is one."""
    model: StoredModel | None
    data: PackedData | None
    """The data of that model."""

    @property
    def chosen(self) -> dict[str, str]:
        """The filters that the user has set, by name."""
        return {name: self.query[name] for name in _NARROWING if self.query[name]} | self.facets

    def without(self, name: str) -> dict[str, str]:
        """Return the query without one filter and the parameters that belong to that filter."""
        return self.query | dict.fromkeys((name, *_QUALIFIERS.get(name, ())), "")


def read_filters(
    catalogues: Catalogues,
    home: Snapshot,
    stage: Stage,
    log: MatchedCorrections,
    given: Mapping[str, str],
    has_all_drops: bool = False,
) -> Filters:
    """Validate the query parameters of a stage's gallery, and rank its images if the parameters ask for that.

    `sort` is a score, after a minus for descending order. `low` and `high` limit the score named `score`, and
    `model` keeps the records that this model has read. `content` is a text, and `like` the name of an image.
    They find the `best` matches that pass the other filters and have a similarity of at least `cutoff`.

    Raises:
        UserError: a parameter is invalid.
    """
    query, family = (
        {name: given.get(name, "") for name in (*SELECTING_FIELDS, "sort", "size")},
        str(stage.family),
    )
    every = tuple(stage.outputs.values())
    outputs = every if has_all_drops and not query["drop"] else stage.chosen(query["drop"])
    _check_scores(stage, catalogues.list_scores(outputs), query)
    limits = query["score"], parse_number("low", query["low"]), parse_number("high", query["high"])
    search = Search(query["words"], query["source"], limits=limits if query["score"] else None)
    search = _add_corrected_texts(log, search, family) if search.words and not query["model"] else search
    model = find_phase(home, query["model"]) if query["model"] else None
    data = require_data(model, find_model_data(model)) if model else None
    search = _limit_to_model(catalogues, search, data) if data else search
    facets, ranking = {name: value for name in FACETS if (value := given.get(name))}, None
    if similar := _read_similarity(query):
        is_filtered = facets or search != Search() or outputs != every
        candidates = Candidates(catalogues, outputs, search, tuple(facets.items())) if is_filtered else None
        ranking = rank_records(home, family, similar, candidates)
    search = replace(search, order=query["sort"], among=tuple(ranking.scores) if ranking else None)
    return Filters(query | facets, outputs, search, facets, ranking, model, data)


def _check_scores(stage: Stage, scores: list[str], query: Mapping[str, str]) -> None:
    sort, score = query["sort"], query["score"]
    if (query["low"] or query["high"]) and not score:
        raise UserError("a limit needs a score", "score", "Choose one, or clear the limits")
    for field, name in (("sort", sort[1:] if sort[:1] == "-" and sort[1:] else sort), ("score", score)):
        if name and name not in scores:
            raise UserError(f"{stage.key} has no score {name!r}", field, f"Use one of: {', '.join(scores)}")


def _read_similarity(query: Mapping[str, str]) -> Query | None:
    """Return the search by similarity that the parameters ask for, if any."""
    if not (text := query["content"].strip()[:_MAX_LENGTH]) and not query["like"]:
        return None
    best = parse_number("best", query["best"] or str(DEFAULT_BEST)) or 0
    if not 1 <= best <= MAX_RECORDS:
        raise UserError(f"cannot be {query['best']!r}", "best", f"Give a number from 1 to {MAX_RECORDS:,}")
    cutoff = None if query["cutoff"] == "auto" else parse_number("cutoff", query["cutoff"])
    return Query(text, "" if text else query["like"], int(best), cutoff)


def _add_corrected_texts(log: MatchedCorrections, search: Search, family: str) -> Search:
    """Let a search for words see the corrected texts, which the gallery shows before they are applied."""
    corrections = log.wanted.get(family, {})
    texts = tuple((id_, " ".join(one.texts.values())) for id_, one in corrections.items() if one.texts)
    return replace(search, corrected=texts, are_replaced=SPECS[family].texts.is_single)


def parse_number(field: str, text: str) -> float | None:
    """Convert the value of a field to a number, or to None if it is empty. Raise a `UserError` otherwise."""
    with suppress(ValueError):
        if not text or not math.isnan(float(text)):
            return float(text) if text else None
    raise UserError(f"cannot be {text!r}", field, "Give a number, or leave it empty")


def _limit_to_model(catalogues: Catalogues, search: Search, data: PackedData) -> Search:
    """Limit a search to the records that a model has read or, if that is unknown, to those in its packs."""
    packs, reading = data.packs, data.reading
    assert packs.manifest is not None
    made = Made(packs.folder, packs.manifest.hash, packs.asset, None, packs.manifest)
    paths = (path for path in packs.manifest.paths(".parquet") if path.startswith("data/catalogue"))
    read = reading.list_read_packs() if reading else None
    return replace(
        search,
        packed_in=tuple(catalogues.local(made, path) for path in paths),
        packs=None if reading is None or read is None or len(read) == len(reading.numbers) else tuple(read),
    )
