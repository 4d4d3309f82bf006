"""Search a drop for altered copies: exhaustively if it is small, and otherwise with an index on workers.

An image's candidates depend on which earlier images are copies, so images are decided in order. Aligning is
the slow part. Rehearsals therefore guess its results to collect the pairs that matter, and workers align
those pairs. The last pass aligns any other pair itself, so the guesses never affect the result.

Shapes: N possible originals, M images to decide on, K neighbours, P pairs, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import cv2
import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.pictures.altered_copies import (
    Gallery,
    decode_thumbnail,
    find_copies_of,
    find_copies_within,
    is_altered_copy,
)
from nextscale.jobs.curate.pictures.copy_candidates import (
    METRIC,
    compute_distances,
    has_candidates,
    propose_candidates,
)
from nextscale.jobs.curate.pictures.neighbour_index import NeighbourIndex, Neighbours, is_worth_indexing

Pair = tuple[int, int, bool]
"""The rows of an image and of its candidate, and whether the image has to be mirrored."""


def embed_gallery(thumbnails: pa.ChunkedArray, steps: ArraySteps) -> Gallery:
    """Decode and embed a column of thumbnails, on workers if there are many."""
    table = pa.table({"thumbnail": thumbnails})  # Ray sends only the sliced rows of a table.
    embeddings_MD = steps.compute(_embed, lambda span: table[span], len(table), "thumbnails")
    return Gallery(thumbnails, embeddings_MD.astype(np.float32))


def find_originals(
    images: Gallery, steps: ArraySteps, earlier: Gallery | None = None
) -> Iterator[int | None]:
    """Yield, for each image, the row of the image of which it is an altered copy, or None.

    The originals are in `earlier` if it is given, or else among the preceding images that are no copies.
    """
    if not is_worth_indexing(len(images)):
        return find_copies_within(images) if earlier is None else find_copies_of(earlier, images)
    originals = images if earlier is None else earlier
    index = NeighbourIndex(originals.embeddings_ND.astype(np.int16), METRIC, steps)
    neighbours = index.find_earlier() if earlier is None else index.find(images.embeddings_ND)
    search = _Search(images, originals, neighbours)
    # The second guess suits a large group of copies, which the first rehearsal takes for distinct images.
    for guess in (False, True):
        search.rehearse(guess, steps)
    return search.decide(search.align)


@dataclass
class _Search:
    """The neighbours of all images, and the results of the alignments so far."""

    images: Gallery
    originals: Gallery
    neighbours: Neighbours
    aligned: dict[Pair, bool] = field(default_factory=dict)

    def decide(self, is_copy: Callable[[Pair], bool]) -> Iterator[int | None]:
        """Yield each image's original or None, and call `is_copy` for the pairs that are not aligned yet."""
        originals_N = np.full(len(self.originals), -1)
        has_candidates_M = has_candidates(1 - self.neighbours.cosines_MK)
        for row, rows_K in enumerate(self.neighbours.rows_MK):
            original = None
            if has_candidates_M[row] or originals_N[rows_K].max() >= 0:
                pairs = self._propose(row, self.neighbours.list_kept(row, originals_N))
                copies = (
                    one for one in pairs if (self.aligned[one] if one in self.aligned else is_copy(one))
                )
                original = next((other for _, other, _ in copies), None)
            if original is not None and self.originals is self.images:
                originals_N[row] = original
            yield original

    def rehearse(self, guess: bool, steps: ArraySteps) -> None:
        """Let workers align the pairs that `decide` needs if every new alignment gives `guess`."""
        pairs: list[Pair] = []

        def note(pair: Pair) -> bool:
            pairs.append(pair)
            return guess

        list(self.decide(note))
        are_copies_P = steps.compute(
            _align_all, lambda span: list(map(self._read, pairs[span])), len(pairs), "pairs aligned", cost=8
        )
        self.aligned.update(zip(pairs, are_copies_P.tolist(), strict=True))

    def align(self, pair: Pair) -> bool:
        """Align a pair in this process, and return whether it is an image and its copy."""
        return bool(_align_all([self._read(pair)])[0])

    def _propose(self, row: int, others_K: npt.NDArray[np.int64]) -> list[Pair]:
        query_1D, others_KD = self.images.embeddings_ND[row, None], self.originals.embeddings_ND[others_K]
        candidates = propose_candidates(compute_distances(query_1D, others_KD)[0])
        return [(row, int(others_K[at]), mirrored) for at, mirrored in candidates]

    def _read(self, pair: Pair) -> tuple[bytes, bytes, bool]:
        row, other, mirrored = pair
        return self.images.thumbnails[row].as_py(), self.originals.thumbnails[other].as_py(), mirrored


def _embed(table: pa.Table) -> npt.NDArray[np.int16]:
    return Gallery.embed(table["thumbnail"]).embeddings_ND.astype(np.int16)


def _align_all(pairs: list[tuple[bytes, bytes, bool]]) -> npt.NDArray[np.bool_]:
    cv2.setNumThreads(1)  # The other cores belong to other workers.
    decoded = ((decode_thumbnail(one), decode_thumbnail(other), mirrored) for one, other, mirrored in pairs)
    return np.array([is_altered_copy(*pair) for pair in decoded], np.bool_)
