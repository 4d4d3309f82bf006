"""Search a drop for semantic duplicates, by the cosine similarity of the images' embeddings.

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
)
from nextscale.jobs.curate.pictures.neighbour_index import (
    LENGTH,
    Metric,
    NeighbourIndex,
    quantise,
)

Match = tuple[int, float]


def find_semantic_duplicates(
    vectors_ND: Halves, min_similarity: float, steps: ArraySteps
) -> list[Match | None]:
    """Return, for each image, the row of an earlier kept image that it duplicates and their cosine, or None.

    A large drop's search may miss a pair, but every cosine is exact and at least `min_similarity`.
    """
    if not len(vectors_ND):
        return []
    index = NeighbourIndex(quantise(vectors_ND), Metric(), steps)
    neighbours = index.find_earlier()
    # Rounding moves each of two embeddings by at most half a step in each dimension.
    is_near_NK = neighbours.cosines_MK >= min_similarity - math.sqrt(vectors_ND.shape[1]) / LENGTH - SLACK
    found: list[Match | None] = [None] * len(vectors_ND)
    originals_N = np.full(len(vectors_ND), -1)
    for row in np.flatnonzero(is_near_NK[:, 0]).tolist():
        # If all neighbours are near, an earlier kept image may be near too.
        others_M = index.list_compared(row) if is_near_NK[row, -1] else neighbours.list_kept(row, originals_N)
        if match := _find_first(vectors_ND, row, others_M[originals_N[others_M] < 0], min_similarity):
            found[row], originals_N[row] = match, match[0]
    return found


def _find_first(vectors_ND: Halves, row: int, others_M: Ints, min_similarity: float) -> Match | None:
    rough_M = _unit(vectors_ND[others_M]) @ _unit(vectors_ND[row, None])[0]
    near = others_M[rough_M >= min_similarity - SLACK].tolist()
    matches = ((other, cosine(vectors_ND[row], vectors_ND[other])) for other in near)
    return next((match for match in matches if match[1] >= min_similarity), None)
