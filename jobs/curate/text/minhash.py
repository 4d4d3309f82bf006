"""Compute MinHash signatures (Broder, 1997), and find near duplicates among them.

Signatures are stored, so their values must never change. They equal those of datasketch's scheme `affine32`
with the seed 1. That library handles one Python object at a time, and importing it loads SciPy.

Shapes: N signatures, P permutations, B bands, I items of a set.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from hashlib import sha1
from itertools import islice

import numpy as np

PERMUTATIONS = 128
"""The number of hashes in a MinHash signature, which estimates similarities to within about 0.04."""

_LSH_RECALL = 0.99
"""The target recall of MinHash LSH: the fraction of pairs at the similarity threshold that it proposes."""

_BATCH_ITEMS = 2048
"""The number of items that are permuted at once, which bounds the memory for a book."""

# NumPy guarantees that the values of `RandomState` never change. An odd factor makes a map a permutation.
_RANDOM = np.random.RandomState(1)
_FACTORS_P = 2 * _RANDOM.randint(0, 1 << 31, PERMUTATIONS, dtype=np.uint32) + 1
_OFFSETS_P = _RANDOM.randint(0, 1 << 32, PERMUTATIONS, dtype=np.uint32)


def compute_minhash(items: Iterable[bytes]) -> bytes:
    """Return the MinHash signature of a set of items, as `PERMUTATIONS` little-endian uint32."""
    lowest_P, items = np.full(PERMUTATIONS, 2**32 - 1, "<u4"), iter(items)
    while digests := [sha1(item).digest() for item in islice(items, _BATCH_ITEMS)]:
        hashes_I = np.frombuffer(b"".join(digests), "<u4")[::5]  # the first 4 of each digest's 20 bytes
        # These three lines are the finaliser of MurmurHash3.
        hashes_I = (hashes_I ^ hashes_I >> 16) * 0x85EBCA6B
        hashes_I = (hashes_I ^ hashes_I >> 13) * 0xC2B2AE35
        hashes_I ^= hashes_I >> 16
        permuted_IP = hashes_I[:, None] * _FACTORS_P
        permuted_IP += _OFFSETS_P
        np.minimum(lowest_P, permuted_IP.min(axis=0), out=lowest_P)
    return lowest_P.tobytes()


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
    hashes_NP = np.frombuffer(b"".join(signatures), "<u4").reshape(-1, PERMUTATIONS)
    keys_NB = hashes_NP[:, : PERMUTATIONS // length * length].view(f"V{4 * length}")
    shared = defaultdict[int, list[tuple[int, int]]](list)
    for band, keys_N in enumerate(keys_NB.T):
        _, buckets_N, sizes = np.unique(keys_N, return_inverse=True, return_counts=True)
        rows = np.flatnonzero(sizes[buckets_N] > 1)
        for row, bucket in zip(rows.tolist(), buckets_N[rows].tolist(), strict=True):
            shared[row].append((band, bucket))
    return shared
