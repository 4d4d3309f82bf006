"""Find near duplicates by perceptual hash, and compute exact cosines for semantic duplicates.

The caller puts the most useful records first, because the first image of a group is kept. Each image is
compared only with the kept images before it, so a chain of small changes does not link images that differ.

`looks.py` defines when two images look alike. Candidates come from four 16-bit bands of the hash (multi-index
hashing, Norouzi et al., arXiv 1307.2982): hashes that differ in at most d bits differ in at most d / 4 bits
of one band.

Shapes: N images, M a subset of the images or a set of queries, D width of an embedding.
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
from nextscale.jobs.curate.repeated_keys import find_repeated

BAND_BITS = 16
BANDS = 4

SLACK = 1e-4
"""The margin below the similarity threshold within which cosines are still recomputed exactly.

Single-precision sums vary with the number of threads and with the number of rows in the matrix product.
"""

PAIRS = 1 << 20
"""The number of candidate pairs that `HashIndex` holds in memory at a time, which take 50 MB."""

Hashes = npt.NDArray[np.uint64]
Ints = npt.NDArray[np.int64]
Halves = npt.NDArray[np.float16]
Singles = npt.NDArray[np.float32]


def near_duplicates(looks: Looks, max_distance: int, max_colour_difference: float) -> list[int | None]:
    """Return, for each image, the index of the first kept image that looks the same, or None.

    Args:
        looks: the visual signatures of the images, in order of preference.
        max_distance: the maximum Hamming distance between perceptual hashes.
        max_colour_difference: the maximum `colour_difference`, on a scale of 0..255.
    """
    flips = _flip_masks(max_distance // BANDS)
    buckets: list[defaultdict[int, list[int]]] = [defaultdict(list) for _ in range(BANDS)]
    found: list[int | None] = [None] * len(looks)
    rows_M = select_paired(looks.hashes_N, max_distance)
    hashes = dict(zip(rows_M.tolist(), looks.hashes_N[rows_M].tolist(), strict=True))
    bands = zip(*(band_M.tolist() for band_M in _bands(looks.hashes_N[rows_M])), strict=True)
    for (number, value), keys in zip(hashes.items(), bands, strict=True):
        near = {
            other
            for bucket, key in zip(buckets, keys, strict=True)
            for flip in flips
            for other in bucket.get(key ^ flip, ())
            if (value ^ hashes[other]).bit_count() <= max_distance
        }
        found[number] = looks.first_like(looks, number, sorted(near), max_colour_difference)
        if found[number] is None:
            for bucket, key in zip(buckets, keys, strict=True):
                bucket[key].append(number)
    return found


def select_paired(hashes_N: Hashes, max_distance: int) -> Ints:
    """Return the rows, in order, that may be within `max_distance` bits of another hash.

    Two such hashes agree in at least two of `max_distance + 2` blocks of bits. By default those are 32 bits,
    which few hashes share by chance. A band of 16 bits is shared by more hashes the larger a drop is.
    """
    count, is_paired_N = max_distance + 2, np.zeros(len(hashes_N), np.bool_)
    blocks = [sum(1 << bit for bit in range(first, 64, count)) for first in range(count)]
    for one, other in combinations(blocks, 2):
        is_paired_N[find_repeated(hashes_N & np.uint64(one | other))] = True
    return np.flatnonzero(is_paired_N)


class HashIndex:
    """An approximate Hamming-distance index of N 64-bit perceptual hashes, for many queries at once.

    Each hash is split into four 16-bit bands, and the index finds the hashes that equal a query in at least
    one band. These include all hashes that differ in fewer than four bits, and most hashes that differ in a
    few more. A lookup takes a hundredth of the time of a full search.
    """

    def __init__(self, hashes_N: Hashes) -> None:
        self._hashes_N = hashes_N
        bands = _bands(hashes_N)
        self._orders = [np.argsort(band_N, kind="stable") for band_N in bands]
        values = np.arange((1 << BAND_BITS) + 1)
        self._starts = [np.searchsorted(np.sort(band_N), values) for band_N in bands]

    def near(self, others_M: Hashes, max_distance: int) -> Iterator[tuple[Ints, Ints]]:
        """Yield batches of pairs of hashes within `max_distance` bits of each other.

        Each batch is two arrays: the positions in the index, ascending, and the positions in `others_M`.
        """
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
                self._match_band(band, key_M[first:last], part_M, max_distance)
                for band, key_M in enumerate(keys)
            ]
            rows, others = np.divmod(np.unique(np.concatenate(found)), len(part_M))
            if len(rows):
                yield rows, first + others
            first = last

    def _match_band(self, band: int, key_M: Ints, others_M: Hashes, max_distance: int) -> Ints:
        """Return the pairs of hashes that are equal in one band and within `max_distance` bits overall.

        Each pair is encoded as one integer: its position in the index * M + its position in `others_M`.
        """
        starts = self._starts[band]
        count_M = starts[key_M + 1] - starts[key_M]
        others = np.repeat(np.arange(len(key_M)), count_M)
        places = np.arange(len(others)) + np.repeat(starts[key_M] - np.cumsum(count_M) + count_M, count_M)
        rows = self._orders[band][places]
        near = np.bitwise_count(self._hashes_N[rows] ^ others_M[others]) <= max_distance
        return np.asarray(rows[near] * len(key_M) + others[near])


def cosine(one_D: Halves, other_D: Halves) -> float:
    """Return the cosine similarity of two half-precision vectors, with the same result on every machine.

    The result is reproducible because products of half floats are exact in double precision.
    """
    one, other = one_D.astype(np.float64), other_D.astype(np.float64)
    lengths = math.fsum(one * one) * math.fsum(other * other)
    return math.fsum(one * other) / math.sqrt(lengths) if lengths else 0.0


def _unit(vectors_MD: Halves) -> Singles:
    singles_MD = vectors_MD.astype(np.float32)
    lengths = np.linalg.norm(singles_MD, axis=1, keepdims=True)
    return np.asarray(singles_MD / np.maximum(lengths, np.float32(1e-12)), np.float32)


def _bands(hashes_N: Hashes) -> list[Ints]:
    """Split N 64-bit hashes into 16-bit bands, and return one array [N] per band."""
    shifted = (hashes_N >> np.uint64(BAND_BITS * band) for band in range(BANDS))
    return [band_N.astype(np.uint16).astype(np.int64) for band_N in shifted]


@cache
def _flip_masks(reach: int) -> list[int]:
    """Return all XOR masks that flip at most `reach` bits of a band."""
    bits = [1 << bit for bit in range(BAND_BITS)]
    return [sum(chosen) for count in range(reach + 1) for chosen in combinations(bits, count)]
