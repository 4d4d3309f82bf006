"""Propose the pairs of one group, and find the pairs that stand out from the rest of the group.

A fixed cosine cannot tell one subject from one category: two photos of a vase can be less similar than two
unrelated daisies. But the photos of a subject are much nearer to each other than to any other image, whereas
every daisy has many neighbours at about the same distance. A pair *stands out* if its cosine distance is
small compared with the distance to a further neighbour, as in Lowe's ratio test for keypoints (2004).

The constants were chosen on the tuning split of `bench/scorecard/subjects.py`.

Shapes: G images of a group, K neighbours of an image, P pairs, D width of an embedding.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt
from scipy import sparse

from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.pictures.neighbour_index import Ints, Metric, NeighbourIndex, quantise

Floats = npt.NDArray[np.float64]
Bools = npt.NDArray[np.bool_]
Embeddings = npt.NDArray[np.floating[Any]]

_CLOSE = 5
"""The number of nearest neighbours that may show an image's subject, if the subject has few photos."""

_CLOSE_RATIO = 0.85
"""The largest ratio of a close neighbour's distance to the distance of the neighbour at `_NEAR_RANK`.

Without this limit, the strangers among the neighbours would outvote a subject that has only two photos.
"""

_NEAR_RANK, _NEAR_RATIO = 8, 0.65
"""The neighbour that is assumed to show another subject, and the largest ratio of a pair's distance to it."""

_FAR_RANK, _FAR_RATIO = 32, 0.25
"""The same for a subject with many photos. The ratio is stricter, because a category can be as large."""

_MIN_SHARED = 0.5
"""The smallest Jaccard index of two images' sets of mutual close neighbours."""

_COPY_SEARCHES = 3
"""The maximum number of searches that set copies aside. One search sees only `_FAR_RANK` copies per image."""


def propose_all_pairs(embeddings_GD: Embeddings) -> tuple[Ints, Bools]:
    """Return every pair [2, P] of a group's images, and whether each pair stands out [P]."""
    pairs_2P = np.stack(np.triu_indices(len(embeddings_GD), 1))
    if len(embeddings_GD) <= _NEAR_RANK:
        return pairs_2P, np.zeros(pairs_2P.shape[1], bool)
    return pairs_2P, _find_standouts(pairs_2P, *find_neighbours(embeddings_GD, _FAR_RANK))


def propose_near_pairs(embeddings_GD: Embeddings, count: int, max_similarity: float) -> tuple[Ints, Bools]:
    """Return the pairs [2, P] of each image with its nearest neighbours, and whether each stands out [P].

    A copy is paired only with its original, so that a burst of photos does not hide the other neighbours.

    Args:
        embeddings_GD: the embeddings of a group's images.
        count: the number of neighbours that an image is paired with. It is clamped to 5..32.
        max_similarity: the cosine above which an image is a copy of another.
    """
    rows, copies = np.arange(len(embeddings_GD)), []
    neighbours_GK, cosines_GK = find_neighbours(embeddings_GD, _FAR_RANK)
    for _ in range(_COPY_SEARCHES):
        if not (originals := _find_originals(neighbours_GK, cosines_GK > max_similarity)):
            break
        copies += [(rows[original], rows[copy]) for copy, original in originals.items()]
        rows = np.delete(rows, list(originals))
        neighbours_GK, cosines_GK = find_neighbours(embeddings_GD[rows], _FAR_RANK)
    nearest = neighbours_GK[:, : max(count, _CLOSE)]
    sides = np.stack([np.repeat(np.arange(len(rows)), nearest.shape[1]), nearest.ravel()])
    pairs_2P = np.stack(np.divmod(np.unique(sides.min(0) * len(rows) + sides.max(0)), len(rows)))
    # If only a few images are left, nothing else in the group resembles them.
    is_few = len(rows) <= _NEAR_RANK
    standout_P = (
        np.ones(pairs_2P.shape[1], bool) if is_few else _find_standouts(pairs_2P, neighbours_GK, cosines_GK)
    )
    copies_2P = np.array(copies, np.int64).reshape(-1, 2).T
    return np.hstack([rows[pairs_2P], copies_2P]), np.pad(standout_P, (0, len(copies)))


def find_neighbours(embeddings_GD: Embeddings, count: int) -> tuple[Ints, Floats]:
    """Return the indices [G, K] and cosines [G, K] of each image's nearest other images, nearest first.

    K is `count`, or G - 1 if that is less. Of equally near images, the earlier comes first.
    """
    count = min(count, len(embeddings_GD) - 1)
    found = NeighbourIndex(quantise(embeddings_GD), Metric(), ArraySteps()).find_own(count + 1)
    is_own_GK = found.rows_MK == np.arange(len(embeddings_GD))[:, None]
    others_GK = np.argsort(is_own_GK, axis=1, kind="stable")[:, :count]
    rows_GK, cosines_GK = (np.take_along_axis(one, others_GK, 1) for one in (found.rows_MK, found.cosines_MK))
    # An outlier's cells may have too few members. Its nearest neighbour then fills the gaps.
    return np.where(rows_GK < 0, rows_GK[:, :1], rows_GK), cosines_GK.clip(min=-1).astype(np.float64)


def _find_originals(neighbours_GK: Ints, is_copy_GK: Bools) -> dict[int, int]:
    """Map the index of each copy to an earlier image that it copies, and that is no copy itself."""
    originals: dict[int, int] = {}
    is_original_G = np.ones(len(neighbours_GK), bool)
    for row in np.flatnonzero(is_copy_GK.any(1)).tolist():
        same = neighbours_GK[row, is_copy_GK[row]]
        if len(same := same[(same < row) & is_original_G[same]]):
            originals[row], is_original_G[row] = int(same[0]), False
    return originals


def _find_standouts(pairs_2P: Ints, neighbours_GK: Ints, cosines_GK: Floats) -> Bools:
    """Return whether each pair stands out, given at least `_NEAR_RANK` neighbours of every image."""
    size, sides = len(neighbours_GK), tuple(pairs_2P)
    distances_GK = 1 - cosines_GK
    near = _as_sparse(neighbours_GK, 2 + cosines_GK)
    # The offset of 2 makes every stored value positive, and puts all other pairs at a distance of 3.
    distance_P = 3 - near.maximum(near.T)[sides]
    is_close_GK = distances_GK[:, :_CLOSE] < _CLOSE_RATIO * distances_GK[:, [_NEAR_RANK - 1]]
    close = _as_sparse(neighbours_GK[:, :_CLOSE], is_close_GK.astype(np.float64))
    mutual = (close.multiply(close.T) + sparse.eye_array(size)).tocsr()
    shared_P = (mutual @ mutual)[sides]
    jaccard_P = shared_P / (mutual.sum(1)[pairs_2P].sum(0) - shared_P)
    is_cluster_P = (mutual[sides] > 0) & (jaccard_P >= _MIN_SHARED)
    near_P, far_P = (distances_GK[pairs_2P, rank].mean(0) for rank in (_NEAR_RANK - 1, -1))
    return np.asarray(is_cluster_P & (distance_P < _NEAR_RATIO * near_P) | (distance_P < _FAR_RATIO * far_P))


def _as_sparse(neighbours_GK: Ints, values_GK: Floats) -> sparse.csr_array:
    """Build the matrix [G, G] that has a value for each image's neighbours, and zeros elsewhere."""
    size, count = neighbours_GK.shape
    places = (np.repeat(np.arange(size), count), neighbours_GK.ravel())
    return sparse.csr_array((values_GK.ravel(), places), shape=(size, size))
