"""Rank a family's images by their similarity to a text or to another image, for the gallery.

The embeddings are copied once into a temporary file, which the searches map into memory.

Shapes: N images, D width of an embedding.
"""

from __future__ import annotations

import threading
from dataclasses import dataclass, field
from functools import lru_cache

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.files.full_disk import scratch_file
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot
from nextscale.pipelines.pages.data.catalogues import Catalogues, Search
from nextscale.pipelines.workspace.data.embeddings import Embeddings, Matrix, list_embeddings, rank_images

DEFAULT_BEST = 600
"""The number of best matches that a search returns, unless it asks for another number."""

IMAGES_PER_CORE_SECOND = 1.5
"""The rough speed of SigLIP on one CPU core, from which the page estimates the time to embed a family."""

_searching = threading.Lock()


@dataclass(frozen=True)
class Query:
    """A search for the images that fit a `text` or, without one, resemble the image with the name `like`."""

    text: str
    like: str
    best: int
    cutoff: float | None = field(compare=False)
    """The lowest similarity of a match, or None for the default. Cached rankings do not depend on it."""


@dataclass(frozen=True)
class Candidates:
    """The records that pass the other filters of a search, and so compete for its best matches."""

    catalogues: Catalogues
    outputs: tuple[Made, ...]
    search: Search
    facets: tuple[tuple[str, str], ...]

    def list_names(self) -> pa.Array:
        """Return the names of the records."""
        matches = self.catalogues.list_matches(self.outputs, self.search, dict(self.facets))
        return matches["source"].combine_chunks()


@dataclass(frozen=True)
class Ranking:
    """The result of a search by similarity."""

    scores: dict[str, float] = field(default_factory=dict)
    """The cosine similarity of each match by its name, the best first."""
    encoder: str = ""
    """The name of the encoder that compared the images, or "" if they lack suitable embeddings."""
    cutoff: float | None = None
    has_weaker: bool = False
    """Whether the cut-off has ended the matches."""
    has_more: bool = False
    """Whether the number of best matches has ended them, although further images pass the cut-off."""

    @property
    def description(self) -> str:
        """A phrase that names the encoder, and every limit that has left images out."""
        limit = f", with a similarity of at least {self.cutoff:g}" if self.has_weaker else ""
        more = f", limited to the best {len(self.scores):,}" if self.has_more else ""
        return f"compared by {self.encoder}{limit}{more}"


def find_text_encoder(home: Snapshot, family: str) -> Embeddings | None:
    """Return the best of a family's stored embeddings that can be compared with a text, if there are any."""
    return next((one for one in list_embeddings(home.project, home.places, family) if one.encoder), None)


def prepare_search(home: Snapshot, family: str) -> None:
    """Load a family's text encoder and its embeddings, which takes much longer than a search.

    Raises:
        UserError: the encoder cannot be loaded.
    """
    rank_records(home, family, Query("a photo", "", 1, None), None)


def rank_records(home: Snapshot, family: str, query: Query, candidates: Candidates | None) -> Ranking:
    """Rank a family's images with the best embeddings that suit a query.

    The ranking has the best matches among the `candidates`. It may also have other images.

    Raises:
        UserError: the encoder cannot be loaded.
    """
    with _searching:
        for embeddings in list_embeddings(home.project, home.places, family):
            if ranked := _rank(embeddings, query, None):
                # If all matches fit, the filters can follow, and the facets then count their other values.
                ranking = _cut(ranked, embeddings, query)
                if ranking.has_more and candidates:
                    return _cut(_rank(embeddings, query, candidates), embeddings, query)
                return ranking
    return Ranking()


def _cut(ranked: dict[str, float], embeddings: Embeddings, query: Query) -> Ranking:
    cutoff = embeddings.text_cutoff if query.cutoff is None and query.text else query.cutoff
    passed = [pair for pair in ranked.items() if cutoff is None or pair[1] >= cutoff]
    has_weaker, has_more = len(passed) < len(ranked), len(passed) > query.best
    return Ranking(dict(passed[: query.best]), embeddings.name, cutoff, has_weaker, has_more)


@lru_cache(maxsize=32)
def _rank(embeddings: Embeddings, query: Query, candidates: Candidates | None) -> dict[str, float]:
    """Return one more than the best matches, or nothing if the embeddings do not suit the query."""
    if query.text and not embeddings.encoder:
        return {}
    names, vectors_ND = _load(embeddings)
    if query.text:
        query_D = embeddings.embed_text(query.text)
    elif (at := pc.index(names, query.like).as_py()) >= 0:
        query_D = vectors_ND[at].astype(np.float32)
    else:
        return {}
    among = candidates.list_names() if candidates else None
    ranked = rank_images([(names, vectors_ND)], query_D, query.best + 1, among)
    return dict(sorted(ranked, key=lambda pair: pair[0] != query.like))  # An image precedes its copies.


@lru_cache(maxsize=3)
def _load(embeddings: Embeddings) -> tuple[pa.Array, Matrix]:
    """Return the names of all images, and their vectors [N, D] mapped from a temporary file."""
    names = [pa.array([], pa.string())]
    with scratch_file() as file:
        for own, vectors_ND in embeddings.iter_tables():
            names.append(own)
            file.write(vectors_ND.data)
        file.flush()
        every = pa.concat_arrays(names)
        if not len(every):
            return every, np.empty((0, 1), np.float16)
        return every, np.memmap(file, np.float16).reshape(len(every), -1)
