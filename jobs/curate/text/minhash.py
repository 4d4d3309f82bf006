"""Compute MinHash signatures (Broder, 1997), and find near duplicates among them.

For the same hashes of the items, the signatures equal those of datasketch's scheme `affine32` with the seed
1. That library handles one Python object at a time, and importing it loads SciPy.

Shapes: N signatures, P permutations, B bands, R hashes of a band, I items of all sets.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence

import numpy as np
import numpy.typing as npt

from nextscale.jobs.curate.repeated_keys import find_repeated

PERMUTATIONS = 128
"""The number of hashes in a MinHash signature, which estimates similarities to within about 0.04."""

_LSH_RECALL = 0.99
"""The target recall of MinHash LSH: the fraction of pairs at the similarity threshold that it proposes."""

_BLOCK_VALUES = 1 << 17
"""The number of permuted values up to which several permutations are applied at once, to save calls."""

_BLOCK_ROWS = 4096
"""The number of signatures that are copied into an array at a time."""

# NumPy guarantees that the values of `RandomState` never change. An odd factor makes a map a permutation.
_RANDOM = np.random.RandomState(1)
_FACTORS_P = 2 * _RANDOM.randint(0, 1 << 31, PERMUTATIONS, dtype=np.uint32) + 1
_OFFSETS_P = _RANDOM.randint(0, 1 << 32, PERMUTATIONS, dtype=np.uint32)
_BAND_FACTORS = _RANDOM.randint(0, 1 << 64, PERMUTATIONS, dtype=np.uint64) | np.uint64(1)


def compute_minhashes(hashes_I: npt.NDArray[np.uint32], sizes_N: npt.NDArray[np.int64]) -> list[bytes]:
    """Return the MinHash signature of each of several sets, as `PERMUTATIONS` little-endian uint32.

    Args:
        hashes_I: the hashes of the items, set after set.
        sizes_N: the number of items in each set, which is at least 1.
    """
    # These three lines are the finaliser of MurmurHash3.
    hashes_I = (hashes_I ^ hashes_I >> 16) * 0x85EBCA6B
    hashes_I = (hashes_I ^ hashes_I >> 13) * 0xC2B2AE35
    hashes_I ^= hashes_I >> 16
    starts_N, lowest_PN = sizes_N.cumsum() - sizes_N, np.empty((PERMUTATIONS, len(sizes_N)), "<u4")
    step = 1 + _BLOCK_VALUES // max(1, len(hashes_I))
    for block in (slice(first, first + step) for first in range(0, PERMUTATIONS, step)):
        permuted_PI = _FACTORS_P[block, None] * hashes_I
        permuted_PI += _OFFSETS_P[block, None]
        lowest_PN[block] = np.minimum.reduceat(permuted_PI, starts_N, axis=1)
    return [one.tobytes() for one in lowest_PN.T]


def estimate_similarity(first: bytes, second: bytes) -> float:
    """Estimate the Jaccard similarity of two sets from their signatures."""
    return int(np.count_nonzero(np.frombuffer(first, "<u4") == np.frombuffer(second, "<u4"))) / PERMUTATIONS


def find_near_duplicates(
    signatures: Sequence[bytes], min_similarity: float, confirm: Callable[[int, int], bool] = lambda *_: True
) -> list[int | None]:
    """Return, for each MinHash signature, the first earlier kept text that is similar enough, or None.

    The LSH buckets only propose pairs: nearly all pairs at the threshold, and even more above it. The Jaccard
    estimate from the whole signature decides, unless `confirm` refuses the pair with these two indices.
    """
    found: list[int | None] = [None] * len(signatures)
    if min_similarity >= 1.0:
        return found
    kept = defaultdict[tuple[int, int], list[int]](list)
    for row, buckets in sorted(_find_shared_buckets(signatures, min_similarity).items()):
        near = sorted({other for bucket in buckets for other in kept[bucket]})
        similar = (n for n in near if estimate_similarity(signatures[row], signatures[n]) >= min_similarity)
        found[row] = next((n for n in similar if confirm(n, row)), None)
        for bucket in buckets if found[row] is None else ():
            kept[bucket].append(row)
    return found


def _find_shared_buckets(signatures: Sequence[bytes], similarity: float) -> dict[int, list[tuple[int, int]]]:
    """Return the band and the number of each LSH bucket that a signature shares with another, by index."""
    # With b bands of r hashes, texts of similarity s share a band with probability 1 - (1 - s**r)**b. Use the
    # longest bands for which nearly all pairs at the threshold still share a band.
    lengths = range(1, PERMUTATIONS // 2 + 1)
    enough = (r for r in lengths if 1 - (1 - similarity**r) ** (PERMUTATIONS // r) >= _LSH_RECALL)
    length = max(enough, default=1)
    bands = PERMUTATIONS // length
    # A bucket is a 64-bit hash of a band. A collision would only propose a pair, which is then compared.
    keys_BN, factors_R = np.empty((bands, len(signatures)), np.uint64), _BAND_FACTORS[:length]
    for block in (slice(at, at + _BLOCK_ROWS) for at in range(0, len(signatures), _BLOCK_ROWS)):
        hashes_NP = np.frombuffer(b"".join(signatures[block]), "<u4").reshape(-1, PERMUTATIONS)
        bands_NBR = hashes_NP[:, : bands * length].reshape(-1, bands, length)
        keys_BN[:, block] = np.einsum("nbr,r->bn", bands_NBR, factors_R, dtype=np.uint64)
    shared = defaultdict[int, list[tuple[int, int]]](list)
    for band, keys_N in enumerate(keys_BN):
        rows = find_repeated(keys_N)
        for row, bucket in zip(rows.tolist(), keys_N[rows].tolist(), strict=True):
            shared[row].append((band, bucket))
    return shared
