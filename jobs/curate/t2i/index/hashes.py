"""Find perceptual hashes within a Hamming distance of a query, in sorted tables with wide keys.

The method is from Manku et al., "Detecting near-duplicates for web crawling" (2007). A hash has four bands of
16 bits. If two hashes agree in one band and differ in at most d bits, they differ in at most d // 3 bits of
another band. There is therefore a sorted table for each pair of bands, with these bands at the front of the
key. Up to d = 2, both bands agree, so the key has 32 bits, which few of two billion hashes share by chance.

Real hashes form dense clusters. A table stores each hash once, however many images have it. Where many hashes
share a prefix, their range is split bit by bit, and only the parts that can still be near are read.

Shapes: N hashes of a table, Q queries, R ranges of a table.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations, permutations

import numpy as np

from nextscale.jobs.curate.pictures.duplicates import BAND_BITS, BANDS
from nextscale.jobs.curate.t2i.index.runs import Ints, Run, Words, spread, with_values, without_repeats

_SCANNED = 64
"""The maximum number of adjacent hashes in a sorted table that are compared with a query one by one.

A larger range is first split by its next bit.
"""

_QUERIES, _RANGES = 1 << 13, 1 << 14
"""The batch sizes of the hash search: the number of queries, and of table ranges, processed at a time."""

_IMAGES = "images"


class HashSearch:
    """A search for perceptual hashes within a given Hamming distance, and the layout of its index tables."""

    def __init__(self, max_distance: int) -> None:
        self._distance, self._in_second = max_distance, max_distance // (BANDS - 1)
        pairs = (permutations if self._in_second else combinations)(range(BANDS), 2)
        orders = ([*pair, *(band for band in range(BANDS) if band not in pair)] for pair in pairs)
        self._orders = {"".join(map(str, order)): order for order in orders}
        self.name = f"hash-{len(self._orders)}"

    def arrays(self, hashes_N: Words, places_N: Words) -> dict[str, Words]:
        """Build one drop's index arrays: sorted tables of its hashes, and a table from hash to image id."""
        tables = {f"{name}.keys": keys_N for name, keys_N in self._keys(hashes_N)}
        return tables | with_values(_IMAGES, hashes_N, places_N)

    def near(self, runs: Sequence[Run], hashes_Q: Words) -> tuple[Words, Words]:
        """Search the index segments in `runs` for perceptual hashes within the maximum distance of a query.

        A pair of hashes that differs in each of its four 16-bit bands may be found too, but this is not
        guaranteed.

        Returns:
            The query hashes that have a match, and the ids (`drop number << 32 | row`) of all matching
            images. Both arrays are sorted.
        """
        queries = dict(self._keys(hashes_Q))
        own, places = [np.empty(0, np.uint64)], [np.empty(0, np.uint64)]
        for run in runs:
            theirs = [np.empty(0, np.uint64)]
            for name, order in self._orders.items():
                keys_Q, back = queries[name], np.argsort(order).tolist()
                if self._in_second:
                    table_N = run[f"{name}.keys"]
                else:
                    keys_Q = keys_Q[run.may_have(name, keys_Q)]
                    table_N = run.around(name, keys_Q)
                for asked, found in self._pairs(table_N, keys_Q):
                    own.append(_permute_bands(_distinct(asked), back))
                    theirs.append(_permute_bands(_distinct(found), back))
            near, keys_N = _distinct(np.concatenate(theirs)), run[f"{_IMAGES}.keys"]
            starts, ends = np.searchsorted(keys_N, near), np.searchsorted(keys_N, near, "right")
            places.append(run[f"{_IMAGES}.values"][spread(starts, ends)])
        return _distinct(np.concatenate(own)), np.sort(np.concatenate(places))

    def _keys(self, hashes_N: Words) -> Iterator[tuple[str, Words]]:
        return ((name, _distinct(_permute_bands(hashes_N, order))) for name, order in self._orders.items())

    def _pairs(self, keys_N: Words, keys_Q: Words) -> Iterator[tuple[Words, Words]]:
        """Yield batches of (query, key) pairs that are within the maximum Hamming distance."""
        for first in range(0, len(keys_Q), _QUERIES):
            for keys_R, starts_R, ends_R in self._ranges(keys_N, keys_Q[first : first + _QUERIES]):
                for some in (slice(start, start + _RANGES) for start in range(0, len(keys_R), _RANGES)):
                    asked = np.repeat(keys_R[some], ends_R[some] - starts_R[some])
                    found = keys_N[spread(starts_R[some], ends_R[some])]
                    near = np.bitwise_count(asked ^ found) <= self._distance
                    yield asked[near], found[near]

    def _ranges(self, keys_N: Words, keys_R: Words) -> Iterator[tuple[Words, Ints, Ints]]:
        """Yield small table ranges that together hold all keys near the queries: (query, start, end)."""
        depth = BAND_BITS if self._in_second else 2 * BAND_BITS
        rest = np.uint64((1 << (64 - depth)) - 1)
        prefixes_R = keys_R & ~rest
        starts_R, ends_R = (
            np.searchsorted(keys_N, prefixes_R),
            np.searchsorted(keys_N, keys_R | rest, "right"),
        )
        while True:
            large = ends_R - starts_R > _SCANNED
            yield keys_R[~large], starts_R[~large], ends_R[~large]
            if not large.any():
                return
            depth += 1
            shift = np.uint64(64 - depth)
            zeros, ones = prefixes_R[large], prefixes_R[large] | np.uint64(1) << shift
            middles = np.searchsorted(keys_N, ones)
            keys_R, prefixes_R = np.tile(keys_R[large], 2), np.append(zeros, ones)
            starts_R, ends_R = np.append(starts_R[large], middles), np.append(middles, ends_R[large])
            allowed = self._in_second if depth <= 2 * BAND_BITS else self._distance
            near = np.bitwise_count((keys_R ^ prefixes_R) >> shift) <= allowed
            keys_R, prefixes_R, starts_R, ends_R = (
                keys_R[near],
                prefixes_R[near],
                starts_R[near],
                ends_R[near],
            )


def _permute_bands(hashes_N: Words, order: list[int]) -> Words:
    """Permute the 16-bit bands of each hash into the given order. Band 0 is the most significant."""
    bands = np.ascontiguousarray(hashes_N).view(np.uint16).reshape(-1, BANDS)
    moved = np.empty_like(bands)
    for place, band in enumerate(order):
        moved[:, BANDS - 1 - place] = bands[:, BANDS - 1 - band]
    return moved.view(np.uint64)[:, 0]


def _distinct(hashes_N: Words) -> Words:
    return without_repeats(np.sort(hashes_N))
