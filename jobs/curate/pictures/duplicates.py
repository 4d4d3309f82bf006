"""Duplicates: pictures that look alike or mean the same. The first of a group is kept.

The caller puts the most useful records first. Each is compared with the kept records before it, so a chain of
small changes does not pull in pictures that differ. `looks.py` defines what looks alike; candidates come from
bands of the hash (multi-index hashing, Norouzi et al., arXiv 1307.2982): hashes that differ in at most d bits
differ in at most d / 4 bits of one of four bands.

Duplicates in meaning are found by the cosine of embeddings, block by block: N pictures of width D take at
most N * N * D / 2 multiplications, and N * D half floats of memory in addition to the blocks. One core
compares about 40 million pairs of width 768 per second: 100,000 pictures of a drop take two minutes, ten
times as many take three hours.

Shapes: N pictures, M some of them, D width of an embedding.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from itertools import combinations

import numpy as np
import numpy.typing as npt

from nextscale.jobs.curate.pictures.looks import Looks

BAND_BITS = 16
BANDS = 4

BLOCK = 1024
"""Pictures compared with the others at a time."""

SLACK = 1e-4
"""Cosines down to this far below the limit are recomputed exactly: single-precision sums depend on the number
of threads and rows in the same product."""

PAIRS = 1 << 20
"""Candidates that `HashIndex` holds in memory at a time: 50 MB."""

Hashes = npt.NDArray[np.uint64]
Ints = npt.NDArray[np.int64]
Halves = npt.NDArray[np.float16]
Singles = npt.NDArray[np.float32]


def near_duplicates(looks: Looks, max_distance: int, max_colour_difference: float) -> list[int | None]:
    """For each record, the position of the first kept one that looks the same, or None.

    Args:
        looks: the looks of the records, in order of preference.
        max_distance: number of bits in which hashes may differ.
        max_colour_difference: see `colour_difference`; in steps of 0..255.
    """
    flips = _flips(max_distance // BANDS)
    buckets: list[defaultdict[int, list[int]]] = [defaultdict(list) for _ in range(BANDS)]
    found: list[int | None] = []
    hashes = looks.hashes_N.tolist()
    bands = zip(*(band_N.tolist() for band_N in _bands(looks.hashes_N)), strict=True)
    for number, (value, keys) in enumerate(zip(hashes, bands, strict=True)):
        near = {
            other
            for bucket, key in zip(buckets, keys, strict=True)
            for flip in flips
            for other in bucket.get(key ^ flip, ())
            if (value ^ hashes[other]).bit_count() <= max_distance
        }
        match = looks.first_like(looks, number, sorted(near), max_colour_difference)
        found.append(match)
        if match is None:
            for bucket, key in zip(buckets, keys, strict=True):
                bucket[key].append(number)
    return found


class HashIndex:
    """An index of N hashes, to look up very many others at once.

    It finds hashes that agree in all bits of one of the four bands: all that differ in fewer than four bits,
    and most of those that differ in a few more. That takes a hundredth of the time of a full search.
    """

    def __init__(self, hashes_N: Hashes) -> None:
        self._hashes_N = hashes_N
        bands = _bands(hashes_N)
        self._orders = [np.argsort(band_N, kind="stable") for band_N in bands]
        values = np.arange((1 << BAND_BITS) + 1)
        self._starts = [np.searchsorted(np.sort(band_N), values) for band_N in bands]

    def near(self, others_M: Hashes, max_distance: int) -> Iterator[tuple[Ints, Ints]]:
        """Yield pairs of near hashes in batches: positions in the index, ascending, and in `others_M`."""
        keys = _bands(others_M)
        ends = np.cumsum(
            sum(starts[key_M + 1] - starts[key_M] for starts, key_M in zip(self._starts, keys, strict=True))
        )
        first = 0
        while first < len(others_M):
            held = int(ends[first - 1]) if first else 0
            last = max(first + 1, int(np.searchsorted(ends, held + PAIRS, side="right")))
            part_M = others_M[first:last]
            found = [
                self._agreeing(band, key_M[first:last], part_M, max_distance)
                for band, key_M in enumerate(keys)
            ]
            rows, others = np.divmod(np.unique(np.concatenate(found)), len(part_M))
            if len(rows):
                yield rows, first + others
            first = last

    def _agreeing(self, band: int, key_M: Ints, others_M: Hashes, max_distance: int) -> Ints:
        """Near pairs that agree in a band, each as its position in the index * M + that in `others_M`."""
        starts = self._starts[band]
        count_M = starts[key_M + 1] - starts[key_M]
        others = np.repeat(np.arange(len(key_M)), count_M)
        places = np.arange(len(others)) + np.repeat(starts[key_M] - np.cumsum(count_M) + count_M, count_M)
        rows = self._orders[band][places]
        near = np.bitwise_count(self._hashes_N[rows] ^ others_M[others]) <= max_distance
        return np.asarray(rows[near] * len(key_M) + others[near])


def embedding_duplicates(
    vectors_ND: Halves, min_similarity: float, block: int = BLOCK
) -> list[tuple[int, float] | None]:
    """For each picture, the first kept one with a cosine of at least `min_similarity`, and the cosine.

    Args:
        vectors_ND: embeddings, in order of preference.
        min_similarity: cosine from which two pictures count as duplicates.
        block: pictures compared at a time; affects only the memory used.
    """
    found: list[tuple[int, float] | None] = []
    kept: list[int] = []
    for start in range(0, len(vectors_ND), block):
        rows = list(range(start, min(start + block, len(vectors_ND))))
        candidates: dict[int, list[int]] = {row: [] for row in rows}
        for row, other in _near_pairs(vectors_ND, rows, [*kept, *rows], min_similarity - SLACK, block):
            candidates[row].append(other)
        for row in rows:
            earlier = (other for other in candidates[row] if other < row and found[other] is None)
            pairs = ((other, cosine(vectors_ND[row], vectors_ND[other])) for other in earlier)
            found.append(next((pair for pair in pairs if pair[1] >= min_similarity), None))
        kept += [row for row in rows if found[row] is None]
    return found


def cosine(one_D: Halves, other_D: Halves) -> float:
    """The cosine of two vectors, the same on every machine: products of half floats are exact in doubles."""
    one, other = one_D.astype(np.float64), other_D.astype(np.float64)
    lengths = math.fsum(one * one) * math.fsum(other * other)
    return math.fsum(one * other) / math.sqrt(lengths) if lengths else 0.0


def _near_pairs(
    vectors_ND: Halves, rows: list[int], others: list[int], limit: float, block: int
) -> Iterator[tuple[int, int]]:
    """Pairs with a cosine of about `limit` or more; the matches of each row keep their order."""
    block_MD = _unit(vectors_ND[rows])
    for start in range(0, len(others), block):
        part = others[start : start + block]
        near = np.argwhere(block_MD @ _unit(vectors_ND[part]).T >= limit)
        yield from ((rows[row], part[other]) for row, other in near.tolist())


def _unit(vectors_MD: Halves) -> Singles:
    singles_MD = vectors_MD.astype(np.float32)
    lengths = np.linalg.norm(singles_MD, axis=1, keepdims=True)
    return np.asarray(singles_MD / np.maximum(lengths, np.float32(1e-12)), np.float32)


def _bands(hashes_N: Hashes) -> list[Ints]:
    """The bands of N hashes: the first band of each, then the second, and so on."""
    shifted = (hashes_N >> np.uint64(BAND_BITS * band) for band in range(BANDS))
    return [band_N.astype(np.uint16).astype(np.int64) for band_N in shifted]


@cache
def _flips(reach: int) -> list[int]:
    """The XOR masks that turn a band into every band that differs in at most `reach` bits."""
    bits = [1 << bit for bit in range(BAND_BITS)]
    return [sum(chosen) for count in range(reach + 1) for chosen in combinations(bits, count)]
