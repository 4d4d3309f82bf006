"""Find the nearest neighbours of embeddings, for altered copies, semantic duplicates and subjects.

A small search has a single cell, so it is exhaustive. A larger search uses an inverted file index:
k-means divides the embeddings into *cells*, and a query is compared only with the members of its nearest
cells. Cells are taken until they have `COMPARED` members, so a query costs as much in a drop of any size.

A large drop has too many cells to try them all. Its space is divided into *regions* first, each of which has
a shortlist of the cells near it. Workers get the queries region by region, so that they share their cells.
Such a drop's regions and cells are chosen by the embeddings' principal components, which takes less time.
The members of the cells are still compared in all dimensions.

Embeddings are vectors of integers with a length of about `LENGTH`. Their products are exact in single
precision, and ties go to the lower row. No result therefore depends on threads, workers or the device.

The comparisons are written once, for NumPy and for torch. A CPU uses NumPy, because importing torch takes
longer than most searches.

Shapes: N indexed embeddings, M queries, D their width, A principal axes, C cells, R regions,
S shortlisted cells, P probed cells, K neighbours.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any

import numpy as np
import numpy.typing as npt

from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.pictures.principal_axes import find_principal_axes

Ints = npt.NDArray[np.int64]
Singles = npt.NDArray[np.float32]
Vectors = npt.NDArray[Any]

LENGTH = 2048

MAX_EXHAUSTIVE = 4096
"""The number of queries or embeddings up to which all pairs are compared. Cells would save no time."""

CELL_SIZE, PROBES, NEIGHBOURS = 256, 32, 16
"""The mean size of a cell, the most cells that a query searches, and the neighbours that it returns."""

COMPARED = 4096
"""The number of embeddings after which a query takes no further cell. A larger cell is cut to this size."""

SHORTLIST, CELLS_PER_REGION = 1024, 16
"""The most cells among which a query chooses, and the mean number of cells in a region."""

AXES = 96
"""The number of principal components by which a large index chooses cells."""

_MAX_UNITS = 32
"""The most work units of a search. A unit reads each cell once, so it needs many queries for each cell."""

_SAMPLES_PER_CELL, _ITERATIONS = 32, 4
_SAMPLES_FOR_AXES = 4096
_BLOCK, _DEVICE_BLOCK = 128, 4096
_ROW_MASK = (1 << 32) - 1
_NO_NEIGHBOUR = np.iinfo(np.int64).max


def _multiply(queries_MD: Any, others_ND: Any) -> Any:
    return queries_MD @ others_ND.T


@dataclass(frozen=True)
class Metric:
    """A similarity of embeddings."""

    compare: Callable[[Any, Any], Any] = _multiply
    """A function from queries [M, D] and embeddings [N, D] to integer similarities [M, N].

    It must accept both arrays and tensors.
    """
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
    """An index of one or more embeddings, which workers build and search.

    Args:
        queries: the number of embeddings that `find` will get, if it is known to be small.
    """

    def __init__(
        self, vectors_ND: Vectors, metric: Metric, steps: ArraySteps, queries: int | None = None
    ) -> None:
        self._vectors_ND, self._metric, self._steps = vectors_ND, metric, steps
        self._axes_AD: Singles | None = None
        self._cells: _Cells | None = None
        if min(len(vectors_ND), queries or len(vectors_ND)) > MAX_EXHAUSTIVE:
            self._axes_AD = _fit_axes(vectors_ND, metric) if len(vectors_ND) > SHORTLIST * CELL_SIZE else None
            self._cells = _fit_cells(vectors_ND, metric, self._axes_AD)
        self._regions_N, cells_NP = self._probe(vectors_ND)
        cells, largest = (len(self._cells.centres_CD), COMPARED) if self._cells else (1, None)
        self._members = {cell: rows[:largest] for cell, rows in _group(cells_NP[:, 0])}
        self._sizes_C = np.bincount(cells_NP[:, 0], minlength=cells).astype(np.int32)
        self._probes_NP = self._limit(cells_NP)

    def find_earlier(self) -> Neighbours:
        """Find the neighbours of each indexed embedding among the embeddings before it."""
        ends_N = np.arange(len(self._vectors_ND))
        # A unit whose queries are all early rows can skip the later members of each cell.
        groups_N = ends_N * 4 // len(ends_N) * (self._regions_N.max() + 1) + self._regions_N
        return self._search(self._vectors_ND, groups_N, self._probes_NP, ends_N, NEIGHBOURS)

    def find_own(self, count: int) -> Neighbours:
        """Find `count` neighbours for each indexed embedding, which usually include the embedding itself."""
        ends_N = np.full(len(self._vectors_ND), len(self._vectors_ND))
        return self._search(self._vectors_ND, self._regions_N, self._probes_NP, ends_N, count)

    def find(self, queries_MD: Vectors, count: int = NEIGHBOURS) -> Neighbours:
        """Find `count` neighbours for each of other embeddings."""
        regions_M, cells_MP = self._probe(queries_MD)
        ends_M = np.full(len(queries_MD), len(self._vectors_ND))
        return self._search(queries_MD, regions_M, self._limit(cells_MP), ends_M, count)

    def list_compared(self, row: int) -> Ints:
        """Return all rows with which `find_earlier` compares an indexed embedding, in ascending order."""
        rows = np.concatenate([self._members[one] for one in self._probes_NP[row] if one in self._members])
        return np.sort(rows[rows < row])

    def _probe(self, queries_MD: Vectors) -> tuple[Ints, Ints]:
        """Return each query's region [M] and its nearest cells [M, P]."""
        if self._cells is None:
            return np.zeros(len(queries_MD), np.int64), np.zeros((len(queries_MD), 1), np.int64)
        if self._axes_AD is not None:
            queries_MD = _project(queries_MD, self._axes_AD)
        regions_M = self._cells.find_regions(queries_MD)
        find = partial(self._cells.find, min(PROBES, len(self._cells.centres_CD)), SHORTLIST)
        return regions_M, self._compute(find, (queries_MD, regions_M), regions_M, "images indexed")

    def _limit(self, cells_MP: Ints) -> Ints:
        """Replace the cells that follow a query's first `COMPARED` members by -1, in place."""
        # A shortlist may lack a near cell, which a few more members make up for.
        limit = COMPARED + COMPARED // 16 * (self._axes_AD is not None)
        sizes_MP = self._sizes_C[cells_MP]
        cells_MP[:, 1:][sizes_MP.cumsum(axis=1, dtype=np.int32)[:, :-1] >= limit] = -1
        return cells_MP

    def _search(
        self, queries_MD: Vectors, groups_M: Ints, probes_MP: Ints, ends_M: Ints, count: int
    ) -> Neighbours:
        search = partial(_search_cells, self._vectors_ND, self._members, self._metric, count)
        if self._steps.device:
            keys_MK = search((queries_MD, probes_MP, ends_M), self._steps.device)
        else:
            keys_MK = self._compute(search, (queries_MD, probes_MP, ends_M), groups_M, "images looked up")
        rows_MK = np.where(keys_MK == _NO_NEIGHBOUR, -1, keys_MK & _ROW_MASK)
        return Neighbours(rows_MK, np.asarray(-(keys_MK >> 32) / LENGTH**2, np.float32))

    def _compute(
        self, function: Callable[[Any], Ints], arrays: tuple[Vectors, ...], groups_M: Ints, noun: str
    ) -> Ints:
        """Give workers the rows of some arrays group by group, and return the results in the rows' order."""
        order_M = np.argsort(groups_M, kind="stable")
        found = self._steps.compute(
            function,
            lambda span: tuple(one[order_M[span]] for one in arrays),
            len(order_M),
            noun,
            max_units=_MAX_UNITS,
        )
        return found[np.argsort(order_M)]


@dataclass(frozen=True)
class _Cells:
    """The centres of the cells, and the centres of the regions. A small index has one region.

    In a large index, the centres and their queries are projections, so D is the number of principal axes.
    """

    centres_CD: Singles
    regions_RD: Singles

    def find_regions(self, queries_MD: Vectors) -> Ints:
        """Return the region [M] of each query."""
        return _find_nearest(self.regions_RD, 1, queries_MD)[:, 0]

    def find(self, count: int, shortlist: int, part: tuple[Vectors, Ints]) -> Vectors:
        """Return the `count` nearest cells [M, P] of some queries, given the queries and their regions."""
        queries_MD, regions_M = part
        cells_MP, size = np.empty((len(queries_MD), count), np.int32), min(shortlist, len(self.centres_CD))
        shortlists_RS = np.sort(_find_nearest(self.centres_CD, size, self.regions_RD[np.unique(regions_M)]))
        for cells_S, (_, rows) in zip(shortlists_RS, _group(regions_M), strict=True):
            cells_MP[rows] = cells_S[_find_nearest(self.centres_CD[cells_S], count, queries_MD[rows])]
        return cells_MP


def quantise(vectors_ND: Vectors) -> Vectors:
    """Scale embeddings to the index's length, and round them to integers."""
    integers_ND = np.empty(vectors_ND.shape, np.int16)
    for block in _list_blocks(len(vectors_ND)):
        block_MD = vectors_ND[block].astype(np.float64)
        lengths_M1 = np.linalg.norm(block_MD, axis=1, keepdims=True).clip(min=1e-12)
        integers_ND[block] = np.rint(block_MD * (LENGTH / lengths_M1))
    return integers_ND


def _list_blocks(rows: int, size: int = _BLOCK) -> list[slice]:
    return [slice(start, start + size) for start in range(0, rows, size)]


def _fit_axes(vectors_ND: Vectors, metric: Metric) -> Singles:
    """Return principal axes [A, D] of the index's length. They ignore the changes that the metric ignores."""
    sample_MD = vectors_ND[:: max(1, len(vectors_ND) // _SAMPLES_FOR_AXES)].astype(np.float32)
    axes_AD = find_principal_axes(np.rint(metric.symmetrise(sample_MD)), AXES)
    return np.asarray(np.rint(axes_AD * LENGTH), np.float32)


def _project(vectors_ND: Vectors, axes_AD: Singles) -> Vectors:
    """Return the integer coordinates [N, A] of embeddings along the axes."""
    integers_NA = np.empty((len(vectors_ND), len(axes_AD)), np.int16)
    for block in _list_blocks(len(vectors_ND)):
        integers_NA[block] = np.rint(vectors_ND[block].astype(np.float32) @ axes_AD.T / LENGTH)
    return integers_NA


def _fit_cells(vectors_ND: Vectors, metric: Metric, axes_AD: Singles | None) -> _Cells:
    """Run k-means on evenly spaced rows, first for the regions and then for the cells."""
    # Projections make k-means cheap. Twice the samples and iterations raise the recall.
    effort = 1 if axes_AD is None else 2
    step = max(1, CELL_SIZE // (effort * _SAMPLES_PER_CELL))
    if axes_AD is None:
        sample_MD = np.rint(metric.symmetrise(vectors_ND[::step].astype(np.float32)))
        cells_per_region, shortlist = SHORTLIST, SHORTLIST
    else:
        sample_MD = _project(vectors_ND[::step], axes_AD)
        # A sample needs only its nearest cell, so its shortlist can be shorter than a query's.
        cells_per_region, shortlist = CELLS_PER_REGION, max(1, SHORTLIST // 4)
    centres_CD = sample_MD[:: CELL_SIZE // step].astype(np.float32)
    cells = _Cells(centres_CD, centres_CD[::cells_per_region].copy())
    for _ in range(effort * _ITERATIONS):
        _move_centres(cells.regions_RD, sample_MD, cells.find_regions(sample_MD))
    part = sample_MD, cells.find_regions(sample_MD)
    for _ in range(effort * _ITERATIONS):
        _move_centres(centres_CD, sample_MD, cells.find(1, shortlist, part)[:, 0])
    return cells


def _move_centres(centres_CD: Singles, sample_MD: Vectors, nearest_M: Ints) -> None:
    """Move each centre to the rounded mean of the samples that are nearest to it, in place."""
    for cell, rows in _group(nearest_M):
        centres_CD[cell] = np.rint(sample_MD[rows].mean(axis=0, dtype=np.float64))


def _find_nearest(centres_CD: Singles, count: int, queries_MD: Vectors) -> Ints:
    """Return the indices [M, P] of the `count` centres that are nearest to each query, the nearest first."""
    offsets_C, cells_C = np.square(centres_CD).sum(axis=1) // 2, np.arange(len(centres_CD))
    cells_MP = np.empty((len(queries_MD), count), np.int64)
    for block in _list_blocks(len(queries_MD)):
        scores_MC = queries_MD[block].astype(np.float32) @ centres_CD.T - offsets_C
        if count == 1:
            cells_MP[block, 0] = scores_MC.argmax(axis=1)
        else:
            cells_MP[block] = _select_smallest(np, _to_keys(np, scores_MC, cells_C), count) & _ROW_MASK
    return cells_MP


def _search_cells(
    vectors_ND: Vectors,
    members: dict[int, Ints],
    metric: Metric,
    count: int,
    part: tuple[Vectors, Ints, Ints],
    device: str | None = None,
) -> Ints:
    """Return the sorted keys [M, K] of the neighbours of some queries.

    Args:
        part: the queries, their cells, and the row before which each query's neighbours must lie.
        device: the device on which torch compares the embeddings, or None for NumPy.
    """
    xp: Any = import_module("torch") if device else np
    put: Any = partial(xp.tensor, device=device) if device else np.asarray
    probes_MP, end = part[1], part[2].max(initial=0)
    all_ND, queries_MD, ends_M = put(vectors_ND), xp.asarray(put(part[0]), dtype=xp.float32), put(part[2])
    best_MK = put(np.full((len(queries_MD), count), _NO_NEIGHBOUR))
    # A query's nearest cell has most of its neighbours, so few members of its other cells need a key.
    for cells_MP in (probes_MP[:, :1], probes_MP[:, 1:]):
        for cell, positions in _group(cells_MP.ravel()) if cells_MP.size else ():
            if cell not in members:
                continue
            rows = put(members[cell][: np.searchsorted(members[cell], end)])
            others_ND = xp.asarray(all_ND[rows], dtype=xp.float32)
            for block in _list_blocks(
                len(positions) if len(rows) else 0, _DEVICE_BLOCK if device else _BLOCK
            ):
                some = put(positions[block] // cells_MP.shape[1])
                similarities_MN = metric.compare(queries_MD[some], others_ND)
                _update_best(xp, best_MK, some, similarities_MN, rows, ends_M[some])
    return np.asarray(best_MK.cpu() if device else best_MK)


def _update_best(xp: Any, best_MK: Any, some: Any, similarities_MN: Any, rows_N: Any, ends_M: Any) -> None:
    """Merge the earlier members of a cell into the sorted keys of some queries' neighbours, in place.

    `xp` is the module of the arrays: NumPy or torch.
    """
    (improved,) = xp.where(xp.amax(similarities_MN, 1) >= -(best_MK[some, -1] >> 32))
    keys_MN = _to_keys(xp, similarities_MN[improved], rows_N)
    keys_MN[rows_N >= ends_M[improved, None]] = _NO_NEIGHBOUR
    keys_MN = xp.hstack([best_MK[some[improved]], keys_MN])
    best_MK[some[improved]] = _select_smallest(xp, keys_MN, best_MK.shape[1])


def _select_smallest(xp: Any, keys_MN: Any, count: int) -> Any:
    """Return the `count` smallest keys of each row, in ascending order."""
    if xp is np:
        return np.sort(np.partition(keys_MN, count - 1)[:, :count])
    return keys_MN.topk(count, largest=False).values


def _to_keys(xp: Any, similarities_MN: Any, rows_N: Any) -> Any:
    """Pack similarities and rows into distinct integers, of which the smallest is the most similar."""
    keys_MN = xp.asarray(similarities_MN, dtype=xp.int64)
    keys_MN *= -(1 << 32)
    keys_MN += rows_N
    return keys_MN


def _group(cells_M: Ints) -> Iterator[tuple[int, Ints]]:
    """Yield each cell that occurs in an array, with its positions in ascending order."""
    order_M = np.argsort(cells_M, kind="stable")
    cells, starts = np.unique(cells_M[order_M], return_index=True)
    return zip(cells.tolist(), np.split(order_M, starts[1:]), strict=True)
