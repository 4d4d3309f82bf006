"""Find images whose embeddings are similar to the embeddings of images in earlier drops.

With this search, a drop's `data/looks.parquet` has two more columns: the `embedding`, and its `code`, a
locality-sensitive hash for the index. Codes are comparable only if they are computed around the same centre.
Each drop therefore passes on the centre of the first drop that had an image.

Shapes: N images, D width of an embedding, C bytes of a code, P pairs.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.outputs.large_tables import convert_to_matrix
from nextscale.infra.outputs.manifest import FileEntry, Output, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.pictures.duplicates import SLACK, Halves, _unit, cosine
from nextscale.jobs.curate.pictures.looks import Bytes
from nextscale.jobs.curate.t2i.index import embeddings
from nextscale.jobs.curate.t2i.index.earlier import names_in, open_earlier
from nextscale.jobs.curate.t2i.index.runs import Arrays, Words

_CENTRE = "data/centre.parquet"
_PAIRS = 1 << 14


@dataclass(frozen=True)
class Embedded:
    """The embeddings of a drop's images, with their hash codes and the centre used to compute the codes."""

    vectors_ND: Halves
    codes_NC: Bytes
    centre_D: Halves
    """The mean embedding that is subtracted before locality-sensitive hashing, the same for all drops.

    It is estimated from the first non-empty drop, and is an empty array until a drop has an image.
    """

    @classmethod
    def after(cls, earlier: Sequence[str], vectors_ND: Halves) -> Embedded:
        """Compute the locality-sensitive hashes of a drop's embeddings, and return them with the embeddings.

        The mean that is subtracted before hashing is taken from the `earlier` drops if they have one, so that
        the hashes of all drops are comparable.
        """
        centre_D: Halves = np.empty(0, np.float16)
        if earlier:
            centre_D = read_table(storage.join(earlier[-1], _CENTRE))["value"].to_numpy().astype(np.float16)
        if not len(vectors_ND):
            return cls(vectors_ND, np.empty((0, embeddings.CODE_BYTES), np.uint8), centre_D)
        centre_D = centre_D if len(centre_D) else embeddings.centre_of(vectors_ND)
        return cls(vectors_ND, embeddings.codes_of(vectors_ND, centre_D), centre_D)

    def added_to(self, looks: pa.Table) -> pa.Table:
        """Append the columns `embedding` and `code`, which later drops search, to a table of the images."""
        for name, rows in (("embedding", self.vectors_ND), ("code", self.codes_NC)):
            looks = looks.append_column(
                name, pa.chunked_array([pa.array(map(bytes, rows), pa.large_binary())])
            )
        return looks

    def publish_centre(self, output: Output) -> FileEntry:
        """Store the centre of the embeddings in the output, so that the next drop can use it."""
        return output.publish_table(_CENTRE, pa.table({"value": self.centre_D.astype(np.float32)}))


def find_similar(
    own: Embedded,
    earlier: Sequence[str],
    min_similarity: float,
    report: Reporter,
    cache: str | None,
    without: Collection[int] = (),
) -> dict[int, tuple[tuple[int, str], float]]:
    """Find, for each image, the most similar image in the earlier drops by embedding.

    The search is approximate and may miss a pair, but every pair that it returns has a cosine of at least
    `min_similarity`.

    Args:
        own: the embeddings of this drop's images.
        earlier: the finished `t2i/deduplicated` folders of the earlier drops, in order.
        min_similarity: the cosine at or above which two images count as duplicates.
        report: the receiver of progress updates, one per drop.
        cache: the folder that keeps the index; see `find_copies`.
        without: the rows to leave out of the search.

    Returns:
        A map from the row of each matched image to ((the match's sample id, its drop's name), the cosine).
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
    return embeddings.arrays(convert_to_matrix(codes, embeddings.CODE_BYTES), places_N)
