"""Find the nearest neighbours of every embedding in a group, in about linear time.

A small group is searched exactly. A larger group is searched with a forest of random projection trees
(Dasgupta and Freund, 2008): each tree halves the group until the parts are small, and each part is searched
exactly. Splitting at the median keeps the parts equal in size even if all embeddings are the same.

The embeddings are rounded to integers whose dot products are exact in single precision. The result therefore
does not depend on the machine or on the number of threads.

Shapes: G images of a group, L images of a leaf, K neighbours of an image, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
import numpy.typing as npt

Floats = npt.NDArray[np.float64]
Ints = npt.NDArray[np.int64]
Singles = npt.NDArray[np.float32]

LEAF_SIZE = 1024
"""The largest number of images that are all compared with each other."""

_TREES = 12
_SCALE = 2**11
"""The length of a rounded embedding. Dot products stay below 2**24, and cosines are off by under 0.001."""

_SPLIT_SAMPLE = 256
_SPLIT_ROUNDS = 2
_NO_NEIGHBOUR = -(2**62)


def find_neighbours(embeddings_GD: npt.NDArray[np.floating[Any]], count: int) -> tuple[Ints, Floats]:
    """Return the indices [G, K] and cosines [G, K] of each image's nearest other images, nearest first.

    K is `count`, or G - 1 if that is less. Of equally near images, the earlier comes first.

    Args:
        embeddings_GD: at least one embedding, of any norm.
        count: the number of neighbours to find, which must be below half of `LEAF_SIZE`.
    """
    size = len(embeddings_GD)
    vectors_GD = np.concatenate([_round(embeddings_GD[n : n + LEAF_SIZE]) for n in range(0, size, LEAF_SIZE)])
    # A key is `dot product * size - index`, so that sorting the keys ranks neighbours without ties.
    keys_GK = np.full((size, min(count, size - 1)), _NO_NEIGHBOUR, np.int64)
    for seed in range(_TREES if size > LEAF_SIZE else 1):
        for leaf_L in _split_into_leaves(vectors_GD, np.arange(size), np.random.default_rng(seed)):
            leaf_LD = vectors_GD[leaf_L]
            keys_LL = (leaf_LD @ leaf_LD.T).astype(np.int64) * size - leaf_L
            np.fill_diagonal(keys_LL, _NO_NEIGHBOUR)
            keys_GK[leaf_L] = _merge_keys(keys_GK[leaf_L], keys_LL)
    negated_GK, neighbours_GK = np.divmod(-keys_GK[:, ::-1], size)
    return neighbours_GK, -negated_GK / _SCALE**2


def _round(embeddings_LD: npt.NDArray[np.floating[Any]]) -> Singles:
    """Scale embeddings to the length `_SCALE`, and round them to integers in single precision."""
    doubles_LD = embeddings_LD.astype(np.float64)
    lengths_L1 = np.maximum(np.linalg.norm(doubles_LD, axis=1, keepdims=True), 1e-12)
    return np.asarray((doubles_LD * _SCALE / lengths_L1).round(), np.float32)


def _split_into_leaves(vectors_GD: Singles, rows: Ints, rng: np.random.Generator) -> Iterator[Ints]:
    """Halve the rows recursively, and yield the parts that have at most `LEAF_SIZE` rows."""
    if len(rows) <= LEAF_SIZE:
        yield rows
        return
    sample = vectors_GD[rng.choice(rows, _SPLIT_SAMPLE, replace=False)]
    direction_D = sample[0] - sample[1]
    # Moving the direction towards the axis between the two halves separates fewer neighbours.
    for _ in range(_SPLIT_ROUNDS):
        low, high = np.split(sample[np.argsort(sample @ direction_D, kind="stable")], 2)
        direction_D = (high.mean(0) - low.mean(0)).round()
    for half in np.array_split(rows[np.argsort(vectors_GD[rows] @ direction_D, kind="stable")], 2):
        yield from _split_into_leaves(vectors_GD, half, rng)


def _merge_keys(known_LK: Ints, found_LL: Ints) -> Ints:
    """Return the K largest distinct keys [L, K] in each row of both arrays, in ascending order."""
    count = known_LK.shape[1]
    if not count:
        return known_LK
    keys = np.sort(np.hstack([known_LK, np.partition(found_LL, -count)[:, -count:]]))
    keys[:, 1:][keys[:, 1:] == keys[:, :-1]] = _NO_NEIGHBOUR
    return np.sort(keys)[:, -count:]
