"""Find the nearest neighbours of many embeddings with an inverted file index.

k-means divides the embeddings into *cells*, and a query is compared only with the members of its nearest
cells. Cells are taken until they have `COMPARED` members, so a query costs as much in a drop of any size.

Embeddings are vectors of integers with a length of about `LENGTH`. Their products are exact in single
precision, and ties go to the lower row. No result therefore depends on threads, workers or the machine.

Shapes: N indexed embeddings, M queries, D their width, C cells, P probed cells, K neighbours.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import numpy.typing as npt

from nextscale.jobs.common.runtime.array_steps import ArraySteps

Ints = npt.NDArray[np.int64]
Singles = npt.NDArray[np.float32]
Vectors = npt.NDArray[Any]

LENGTH = 2048

MAX_EXHAUSTIVE = 4096
"""The largest number of queries that are compared with all embeddings. An index would save no time."""

CELL_SIZE, PROBES, NEIGHBOURS = 256, 32, 16
"""The mean size of a cell, the most cells that a query searches, and the neighbours that it returns."""

COMPARED = 4096
"""The number of embeddings after which a query takes no further cell. A larger cell is cut to this size."""

_SAMPLES_PER_CELL, _ITERATIONS = 32, 4
_BLOCK = 128
_ROW_MASK = (1 << 32) - 1
_NO_NEIGHBOUR = np.iinfo(np.int64).max


@dataclass(frozen=True)
class Metric:
    """A similarity of embeddings."""

    compare: Callable[[Singles, Singles], Singles] = np.inner
    """A function from queries [M, D] and embeddings [N, D] to integer similarities [M, N]."""
    symmetrise: Callable[[Singles], Singles] = np.asarray
    """A function that averages embeddings [N, D] over the changes that `compare` ignores."""


@dataclass(frozen=True)
class Neighbours:
    """The nearest neighbours of each query, the most similar first. A missing neighbour has the row -1."""

    rows_MK: Ints
    cosines_MK: Singles

    def list_kept(self, query: int, originals_N: Ints) -> Ints:
        """Return a query's neighbours in the order of their rows, with each copy replaced by its original.

        Otherwise, many copies of an image would hide it. `originals_N` has -1 for an image that is no copy.
        """
        rows_K = self.rows_MK[query][self.rows_MK[query] >= 0]
        return np.unique(np.where(originals_N[rows_K] < 0, rows_K, originals_N[rows_K]))


class NeighbourIndex:
    """An index of one or more embeddings, which workers build and search."""

    def __init__(self, vectors_ND: Vectors, metric: Metric, steps: ArraySteps) -> None:
        self._vectors_ND, self._metric, self._steps = vectors_ND, metric, steps
        self._centres_CD = _fit_centres(vectors_ND, metric)
        cells_NP = self._probe(vectors_ND)
        self._members = {cell: rows[:COMPARED] for cell, rows in _group(cells_NP[:, 0])}
        self._sizes_C = np.bincount(cells_NP[:, 0], minlength=len(self._centres_CD)).astype(np.int32)
        self._probes_NP = self._limit(cells_NP)

    def find_earlier(self) -> Neighbours:
        """Find the neighbours of each indexed embedding among the embeddings before it."""
        return self._search(self._vectors_ND, self._probes_NP, np.arange(len(self._vectors_ND)))

    def find(self, queries_MD: Vectors) -> Neighbours:
        """Find the neighbours of other embeddings."""
        ends_M = np.full(len(queries_MD), len(self._vectors_ND))
        return self._search(queries_MD, self._limit(self._probe(queries_MD)), ends_M)

    def list_compared(self, row: int) -> Ints:
        """Return all rows with which `find_earlier` compares an indexed embedding, in ascending order."""
        rows = np.concatenate([self._members[one] for one in self._probes_NP[row] if one in self._members])
        return np.sort(rows[rows < row])

    def _probe(self, queries_MD: Vectors) -> Ints:
        find = partial(_find_cells, self._centres_CD, min(PROBES, len(self._centres_CD)))
        return self._steps.compute(find, lambda span: queries_MD[span], len(queries_MD), "images indexed")

    def _limit(self, cells_MP: Ints) -> Ints:
        """Replace the cells that follow a query's first `COMPARED` members by -1, in place."""
        sizes_MP = self._sizes_C[cells_MP]
        cells_MP[:, 1:][sizes_MP.cumsum(axis=1, dtype=np.int32)[:, :-1] >= COMPARED] = -1
        return cells_MP

    def _search(self, queries_MD: Vectors, probes_MP: Ints, ends_M: Ints) -> Neighbours:
        keys_MK = self._steps.compute(
            partial(_search_cells, self._vectors_ND, self._members, self._metric),
            lambda span: (queries_MD[span], probes_MP[span], ends_M[span]),
            len(queries_MD),
            "images looked up",
        )
        rows_MK = np.where(keys_MK == _NO_NEIGHBOUR, -1, keys_MK & _ROW_MASK)
        return Neighbours(rows_MK, np.asarray(-(keys_MK >> 32) / LENGTH**2, np.float32))


def is_worth_indexing(queries: int) -> bool:
    """Return whether a search for this many images uses the index."""
    return queries > MAX_EXHAUSTIVE


def _fit_centres(vectors_ND: Vectors, metric: Metric) -> Singles:
    """Run k-means on evenly spaced rows, and return the centres [C, D], rounded to integers."""
    sample_MD = vectors_ND[:: max(1, CELL_SIZE // _SAMPLES_PER_CELL)].astype(np.float32)
    sample_MD = np.rint(metric.symmetrise(sample_MD))
    centres_CD: Singles = sample_MD[:: min(CELL_SIZE, _SAMPLES_PER_CELL)].copy()
    for _ in range(_ITERATIONS):
        for cell, rows in _group(_find_cells(centres_CD, 1, sample_MD)[:, 0]):
            centres_CD[cell] = np.rint(sample_MD[rows].mean(axis=0, dtype=np.float64))
    return centres_CD


def _find_cells(centres_CD: Singles, count: int, queries_MD: Vectors) -> Ints:
    """Return the `count` cells [M, P] whose centres are nearest to each query, the nearest first."""
    offsets_C, cells_C = np.square(centres_CD).sum(axis=1) // 2, np.arange(len(centres_CD))
    cells_MP = np.empty((len(queries_MD), count), np.int64)
    for block in (slice(start, start + _BLOCK) for start in range(0, len(queries_MD), _BLOCK)):
        scores_MC = queries_MD[block].astype(np.float32) @ centres_CD.T - offsets_C
        if count == 1:
            cells_MP[block, 0] = scores_MC.argmax(axis=1)
        else:
            keys_MC = np.partition(_to_keys(scores_MC, cells_C), count - 1)
            cells_MP[block] = np.sort(keys_MC[:, :count]) & _ROW_MASK
    return cells_MP


def _search_cells(
    vectors_ND: Vectors, members: dict[int, Ints], metric: Metric, part: tuple[Vectors, Ints, Ints]
) -> Ints:
    """Return the sorted keys [M, K] of the neighbours of some queries.

    `part` has the queries, their cells, and the row before which each query's neighbours must lie.
    """
    queries_MD, probes_MP, ends_M = part[0].astype(np.float32), part[1], part[2]
    best_MK, end = np.full((len(queries_MD), NEIGHBOURS), _NO_NEIGHBOUR), ends_M.max()
    for cell, positions in _group(probes_MP.ravel()):
        if cell not in members:
            continue
        rows = members[cell][: np.searchsorted(members[cell], end)]
        others_ND = vectors_ND[rows].astype(np.float32)
        for start in range(0, len(positions), _BLOCK):
            some = positions[start : start + _BLOCK] // probes_MP.shape[1]
            keys_MN = _to_keys(metric.compare(queries_MD[some], others_ND), rows)
            keys_MN[rows >= ends_M[some, None]] = _NO_NEIGHBOUR
            best_MK[some] = np.partition(np.hstack([best_MK[some], keys_MN]), NEIGHBOURS - 1)[:, :NEIGHBOURS]
    return np.sort(best_MK)


def _to_keys(similarities_MN: Singles, rows_N: Ints) -> Ints:
    """Pack similarities and rows into distinct integers, of which the smallest is the most similar."""
    keys_MN = similarities_MN.astype(np.int64)
    keys_MN *= -(1 << 32)
    keys_MN += rows_N
    return keys_MN


def _group(cells_M: Ints) -> Iterator[tuple[int, Ints]]:
    """Yield each cell that occurs in an array, with its positions in ascending order."""
    order_M = np.argsort(cells_M, kind="stable")
    cells, starts = np.unique(cells_M[order_M], return_index=True)
    return zip(cells.tolist(), np.split(order_M, starts[1:]), strict=True)
