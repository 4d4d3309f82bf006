"""Rank a family's images by their similarity to a text or to another image, for the Data page.

The first search copies the embeddings into one temporary file, which later searches map into memory.

Shapes: N images, D width of an embedding.
"""

from __future__ import annotations

import threading
from dataclasses import dataclass
from functools import lru_cache
from tempfile import TemporaryFile

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.pipelines.pages.home import Snapshot
from nextscale.pipelines.workspace.embeddings import Embeddings, Matrix, list_embeddings, rank_images

MAX_MATCHES = 600
"""The number of most similar images that a search returns, before any other filter applies."""

IMAGES_PER_CORE_SECOND = 1.5
"""The rough speed of SigLIP on one CPU core, from which the page estimates the time to embed a family."""

_searching = threading.Lock()


@dataclass(frozen=True)
class Ranking:
    """The names of the most similar images, in order, and the name of the encoder that compared them."""

    sources: tuple[str, ...]
    encoder: str


def find_text_encoder(home: Snapshot, family: str) -> Embeddings | None:
    """Return the best of a family's stored embeddings that can be compared with a text, if there are any."""
    return next((one for one in list_embeddings(home.project, home.places, family) if one.encoder), None)


def rank_by_text(home: Snapshot, family: str, text: str) -> Ranking:
    """Return the images that fit a text best. There are none if the family lacks suitable embeddings.

    Raises:
        UserError: the encoder cannot be loaded.
    """
    with _searching:
        embeddings = find_text_encoder(home, family)
        return _rank_by_text(embeddings, text) if embeddings else Ranking((), "")


def rank_by_image(home: Snapshot, family: str, source: str) -> Ranking:
    """Return the images that resemble the image with the name `source`, by the best embedding that it has."""
    with _searching:
        found = (_rank_by_image(one, source) for one in list_embeddings(home.project, home.places, family))
        return next(filter(None, found), Ranking((), ""))


@lru_cache(maxsize=32)
def _rank_by_text(embeddings: Embeddings, text: str) -> Ranking:
    ranked = rank_images([_load(embeddings)], embeddings.embed_text(text), MAX_MATCHES)
    return Ranking(tuple(name for name, _ in ranked), embeddings.name)


@lru_cache(maxsize=32)
def _rank_by_image(embeddings: Embeddings, source: str) -> Ranking | None:
    names, vectors_ND = _load(embeddings)
    if (at := pc.index(names, source).as_py()) < 0:
        return None
    ranked = rank_images([(names, vectors_ND)], vectors_ND[at].astype(np.float32), MAX_MATCHES)
    return Ranking(tuple(dict.fromkeys([source, *(name for name, _ in ranked)])), embeddings.name)


@lru_cache(maxsize=3)
def _load(embeddings: Embeddings) -> tuple[pa.Array, Matrix]:
    """Return the names of all images, and their vectors [N, D] mapped from a temporary file."""
    names = [pa.array([], pa.string())]
    with TemporaryFile() as file:
        for own, vectors_ND in embeddings.iter_tables():
            names.append(own)
            file.write(vectors_ND.data)
        file.flush()
        every = pa.concat_arrays(names)
        if not len(every):
            return every, np.empty((0, 1), np.float16)
        return every, np.memmap(file, np.float16).reshape(len(every), -1)
