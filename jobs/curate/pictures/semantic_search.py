"""Search a drop for semantic duplicates: exhaustively if it is small, and otherwise with an index on workers.

Shapes: N images, M some of the images, K neighbours, D width of an embedding.
"""

from __future__ import annotations

import math

import numpy as np

from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.pictures.duplicates import (
    SLACK,
    Halves,
    Ints,
    _unit,
    cosine,
    embedding_duplicates,
)
from nextscale.jobs.curate.pictures.neighbour_index import (
    LENGTH,
    Metric,
    NeighbourIndex,
    is_worth_indexing,
    quantise,
)

Match = tuple[int, float]


def find_semantic_duplicates(
    vectors_ND: Halves, min_similarity: float, steps: ArraySteps
) -> list[Match | None]:
    """Return, for each image, the row of an earlier kept image that it duplicates and their cosine, or None.

    The index may miss a pair, but every returned cosine is exact and at least `min_similarity`.
    """
    if not is_worth_indexing(len(vectors_ND)):
        return embedding_duplicates(vectors_ND, min_similarity)
    index = NeighbourIndex(quantise(vectors_ND), Metric(), steps)
    neighbours = index.find_earlier()
    # Rounding moves each of two embeddings by at most half a step in each dimension.
    is_near_NK = neighbours.cosines_MK >= min_similarity - math.sqrt(vectors_ND.shape[1]) / LENGTH - SLACK
    found: list[Match | None] = [None] * len(vectors_ND)
    originals_N = np.full(len(vectors_ND), -1)
    for row in np.flatnonzero(is_near_NK[:, 0]).tolist():
        match = _find_first(vectors_ND, row, neighbours.list_kept(row, originals_N), min_similarity)
        if match is None and is_near_NK[row, -1]:  # Rejected neighbours may hide a kept image.
            others_M = index.list_compared(row)
            match = _find_first(vectors_ND, row, others_M[originals_N[others_M] < 0], min_similarity)
        if match:
            found[row], originals_N[row] = match, match[0]
    return found


def _find_first(vectors_ND: Halves, row: int, others_M: Ints, min_similarity: float) -> Match | None:
    rough_M = _unit(vectors_ND[others_M]) @ _unit(vectors_ND[row, None])[0]
    near = others_M[rough_M >= min_similarity - SLACK].tolist()
    matches = ((other, cosine(vectors_ND[row], vectors_ND[other])) for other in near)
    return next((match for match in matches if match[1] >= min_similarity), None)
