"""Find images whose embeddings are similar to those of earlier drops.

A drop's looks then have two more columns: the `embedding`, and its `code` for the index. Codes are comparable
only around one centre, so each drop passes on that of the first drop with an image.

Shapes: N images, D width of an embedding, C bytes of a code, P pairs.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from nextscale.infra import storage
from nextscale.infra.manifest import FileEntry, Output, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.pictures.duplicates import SLACK, Halves, _unit, cosine
from nextscale.jobs.curate.pictures.looks import Bytes, _as_matrix
from nextscale.jobs.curate.t2i.index import embeddings
from nextscale.jobs.curate.t2i.index.earlier import names_in, open_earlier
from nextscale.jobs.curate.t2i.index.runs import Arrays, Words

_CENTRE = "data/centre.parquet"
_PAIRS = 1 << 14


@dataclass(frozen=True)
class Embedded:
    """The embeddings of a drop."""

    vectors_ND: Halves
    codes_NC: Bytes
    centre_D: Halves
    """Empty until a drop has an image."""

    @classmethod
    def after(cls, earlier: Sequence[str], vectors_ND: Halves) -> Embedded:
        """The embeddings of the drop that follows some finished outputs."""
        centre_D: Halves = np.empty(0, np.float16)
        if earlier:
            centre_D = read_table(storage.join(earlier[-1], _CENTRE))["value"].to_numpy().astype(np.float16)
        if not len(vectors_ND):
            return cls(vectors_ND, np.empty((0, embeddings.CODE_BYTES), np.uint8), centre_D)
        centre_D = centre_D if len(centre_D) else embeddings.centre_of(vectors_ND)
        return cls(vectors_ND, embeddings.codes_of(vectors_ND, centre_D), centre_D)

    def added_to(self, looks: pa.Table) -> pa.Table:
        """A table with a row for each image, with the columns that later drops search."""
        for name, rows in (("embedding", self.vectors_ND), ("code", self.codes_NC)):
            looks = looks.append_column(
                name, pa.chunked_array([pa.array(map(bytes, rows), pa.large_binary())])
            )
        return looks

    def publish_centre(self, output: Output) -> FileEntry:
        """Store the centre for the next drop."""
        return output.publish_table(_CENTRE, pa.table({"value": self.centre_D.astype(np.float32)}))


def find_similar(
    own: Embedded,
    earlier: Sequence[str],
    min_similarity: float,
    report: Reporter,
    cache: str | None,
    without: Collection[int] = (),
) -> dict[int, tuple[tuple[int, str], float]]:
    """By the row of an image: the sample id and the drop of the most similar one found, and their cosine.

    The search may miss a pair, but every pair that it gives has a cosine of at least `min_similarity`.

    Args:
        own: the images.
        earlier: the finished `t2i/deduplicated` folders of the earlier drops, in order.
        min_similarity: the cosine from which two images count as duplicates.
        report: receives the progress by drop.
        cache: see `find_copies`.
        without: rows that are not searched for.
    """
    rows = np.setdiff1d(np.arange(len(own.vectors_ND)), list(without))
    kind = np.dtype([("sample_id", np.uint64), ("embedding", np.float16, (len(own.centre_D),))])
    found: dict[int, tuple[float, int, int]] = {}
    with open_earlier(earlier, cache, report) as drops:
        runs = drops.runs(embeddings.NAME, "code", _arrays)
        numbers_P, places_P = embeddings.candidates(runs, own.codes_NC[rows], min_similarity)
        order_P = np.argsort(places_P, kind="stable")
        for some in (order_P[start : start + _PAIRS] for start in range(0, len(order_P), _PAIRS)):
            places, each = np.unique(places_P[some], return_inverse=True)
            theirs, asked = drops.rows(places, kind)[each], rows[numbers_P[some]]
            rough = np.einsum("pd,pd->p", _unit(theirs["embedding"]), _unit(own.vectors_ND[asked]))
            for pair in np.flatnonzero(rough >= min_similarity - SLACK).tolist():
                row = int(asked[pair])
                exact = cosine(own.vectors_ND[row], theirs["embedding"][pair])
                if exact >= min_similarity and (row not in found or exact > found[row][0]):
                    found[row] = exact, int(theirs["sample_id"][pair]), int(places[each[pair]])
        names = names_in(runs)
    return {row: ((id_, names[place >> 32]), exact) for row, (exact, id_, place) in found.items()}


def _arrays(codes: pa.ChunkedArray, places_N: Words) -> Arrays:
    return embeddings.arrays(_as_matrix(codes, embeddings.CODE_BYTES), places_N)
