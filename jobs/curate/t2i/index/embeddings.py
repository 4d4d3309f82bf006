"""Find similar embeddings by locality-sensitive hashing, with fixed work per query and nothing to train.

An embedding is hashed to *digits*. A digit says which of 16 random directions the embedding points along
most, and with which sign (cross-polytope hashing, Andoni et al., arXiv 1509.02897). Each table is sorted by
twelve digits, so similar embeddings are adjacent in some of the tables (Bawa et al., "LSH Forest", 2005).
Only a few neighbours in each table are examined, so a large cluster costs no more time than a small cluster.
A *sketch*, the signs along 2,048 directions, decides which neighbours are worth reading. An embedding's
*code* is its digits followed by its sketch.

All products are of small integers and exact in single precision, so every machine gets the same results.

Shapes: N embeddings, Q queries, D their width, C bytes of a code, S words of a sketch, P pairs.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterator, Sequence
from functools import cache

import numpy as np
import numpy.typing as npt

from nextscale.jobs.curate.pictures.duplicates import Halves, Ints, Singles
from nextscale.jobs.curate.t2i.index.runs import Run, Words, with_values

Bytes = npt.NDArray[np.uint8]

_TABLES, _OWN_DIGITS, _KEY_DIGITS = 48, 6, 12
"""The number of LSH tables, of hash values ("digits") computed per table, and of digits in a sort key.

A table's sort key starts with its own digits. The next table's digits follow, and matter only in dense
clusters.
"""

_DIRECTIONS, _DIGIT_BITS = 16, 5
_DIGITS = _TABLES * _OWN_DIGITS
_SKETCH_WORDS, _SHORT_WORDS = 32, 8
"""The lengths, in 64-bit words, of an embedding's sketch (signs of random projections) and of its prefix.

Neighbours are ranked by the short prefix, and only the nearest are compared by their full sketches.
"""
CODE_BYTES = _DIGITS + 8 * _SKETCH_WORDS

_NEIGHBOURS = 5
"""The number of entries that are examined on each side of a query's position in a sorted LSH table.

This number applies to the index's largest segment. Smaller segments get proportionally fewer.
"""
_CANDIDATES = 4
"""The maximum number of candidate matches that are kept for each query."""

_SCALE = 2048
_BLOCK = 512
_MOST_PAIRS = 1 << 21

NAME = "embeddings"


def centre_of(vectors_ND: Halves) -> Halves:
    """Return the mean of the embeddings, shrunk towards zero if there are only a few.

    The mean is subtracted before hashing. An encoder's embeddings all lean in one direction (SigLIP's
    unrelated images have a cosine of 0.6), and would share digits for that reason alone.
    """
    blocks = (vectors_ND[start : start + _BLOCK] for start in range(0, len(vectors_ND), _BLOCK))
    total_D = sum(_integers(block).sum(0, dtype=np.float64) for block in blocks)
    return np.asarray(total_D / _SCALE / (len(vectors_ND) + 16), np.float16)


def codes_of(vectors_ND: Halves, centre_D: Halves) -> Bytes:
    """Compute each embedding's locality-sensitive hash, and return the hashes as bytes [N, C].

    A hash has two parts. The *digits* are cross-polytope hashes of the embedding minus `centre_D`, and form
    the index's sort keys. The *sketch* has the signs of random projections, and estimates similarity.
    """
    directions = _directions(vectors_ND.shape[1])
    centre = _integers(centre_D) @ directions
    codes_NC = np.empty((len(vectors_ND), CODE_BYTES), np.uint8)
    for block in (slice(start, start + _BLOCK) for start in range(0, len(vectors_ND), _BLOCK)):
        along = _integers(vectors_ND[block]) @ directions
        codes_NC[block, _DIGITS:] = np.packbits(along[:, : 64 * _SKETCH_WORDS] > 0, axis=1)
        along -= centre
        # Pack the digit into the lowest bits of the magnitude, so that a plain maximum acts as an argmax.
        whole = along.astype(np.int32).reshape(len(along), _DIRECTIONS, _DIGITS)
        ranked = np.abs(whole) << _DIGIT_BITS | (whole < 0)
        ranked |= np.arange(0, 2 * _DIRECTIONS, 2, dtype=np.int32)[:, None]
        codes_NC[block, :_DIGITS] = ranked.max(1) & (2 * _DIRECTIONS - 1)
    return codes_NC


def arrays(codes_NC: Bytes, places_N: Words) -> dict[str, Words]:
    """Build one drop's arrays for the embedding index, from its images' locality-sensitive hashes and ids.

    The arrays are the sign sketches, which estimate similarity, and sorted tables from hash keys to image
    ids.
    """
    sketches_NS = _sketches(codes_NC)
    found = {"sketches": sketches_NS.ravel(), "short": sketches_NS[:, :_SHORT_WORDS].ravel()}
    for table, keys_N in enumerate(_keys(codes_NC)):
        found |= with_values(str(table), keys_N, places_N)
    return found | {"counts": np.array([len(codes_NC)], np.uint64)}


def candidates(runs: Sequence[Run], codes_QC: Bytes, min_similarity: float) -> tuple[Ints, Words]:
    """Search the index segments in `runs` for images whose embeddings may be similar to the queries.

    `codes_QC` has the queries' locality-sensitive hashes.

    Returns:
        The candidate pairs, as an array of query indices and an array of image ids (`drop number << 32 |
        row`).
    """
    sketches_QS = _sketches(codes_QC)
    short_QS = sketches_QS[:, :_SHORT_WORDS].copy()
    queries = [(order_Q := np.argsort(keys_Q), keys_Q[order_Q]) for keys_Q in _keys(codes_QC)]
    sizes = [int(run["counts"].sum()) for run in runs]
    pairs = [np.empty((3, 0), np.int64)]
    for run, size in (pair for pair in zip(runs, sizes, strict=True) if pair[1]):
        reach = math.ceil(_NEIGHBOURS * size / max(sizes))
        for some in _search_run(run, queries, short_QS, reach, min_similarity):
            pairs.append(some)
            if sum(one.shape[1] for one in pairs[1:]) > _MOST_PAIRS:
                pairs = [_keep_nearest(pairs)]
    numbers_P, _, places_P = _keep_nearest(pairs)
    kept_P = np.zeros(len(places_P), np.bool_)
    for run in runs:
        own = np.flatnonzero((run.drops.start <= places_P >> 32) & (places_P >> 32 < run.drops.stop))
        theirs = run["sketches"].reshape(-1, _SKETCH_WORDS)[_rows(run, places_P[own])]
        distances = _distances(theirs, sketches_QS[numbers_P[own]])
        kept_P[own] = distances <= _max_sketch_distance(_SKETCH_WORDS, min_similarity)
    return numbers_P[kept_P], places_P[kept_P].astype(np.uint64)


def _search_run(
    run: Run, queries: Sequence[tuple[Ints, Words]], short_QS: Words, reach: int, min_similarity: float
) -> Iterator[Ints]:
    """Search one index segment for images near the queries, and yield an array [3, P] per LSH table.

    Each of the P columns is a candidate: the query's index, the Hamming distance between the two short sign
    sketches, and the image's id. `reach` entries are examined on each side of a query's key.
    """
    short_NS = run["short"].reshape(-1, _SHORT_WORDS)
    for table, (order_Q, keys_Q) in enumerate(queries):
        near = np.searchsorted(run[f"{table}.keys"], keys_Q) + np.arange(-reach, reach)[:, None]
        places = run[f"{table}.values"].view(np.int64).take(near, mode="clip")
        distances = _distances(short_NS.take(_rows(run, places), axis=0), short_QS.take(order_Q, axis=0))
        kept = np.nonzero(distances <= _max_sketch_distance(_SHORT_WORDS, min_similarity))
        yield np.stack([order_Q[kept[1]], distances[kept], places[kept]])


def _rows(run: Run, places: Ints) -> Ints:
    """Convert image ids (`drop number << 32 | row`) to row numbers in the arrays of one index segment."""
    counts = run["counts"].astype(np.int64)
    return np.asarray(
        (np.cumsum(counts) - counts).take((places >> 32) - run.drops.start) + (places & 0xFFFFFFFF)
    )


def _distances(theirs: Words, own: Words) -> npt.NDArray[np.int16]:
    """Return the Hamming distances between sketches, whose words are along the last axis."""
    return np.asarray(np.einsum("...s->...", np.bitwise_count(theirs ^ own), dtype=np.int16))


def _keep_nearest(pairs: Sequence[Ints]) -> Ints:
    """Merge arrays of candidate matches, and keep the `_CANDIDATES` nearest distinct images per query.

    Each array is [3, P], with the rows query index, distance and image id. Ties go to the oldest image.
    """
    all_3P = np.concatenate(pairs, axis=1)
    all_3P = all_3P[:, np.lexsort((all_3P[2], all_3P[0] << 16 | all_3P[1]))]
    all_3P = all_3P[:, np.diff(all_3P, axis=1, prepend=-1).any(0)]
    ranks_P = np.arange(all_3P.shape[1]) - np.searchsorted(all_3P[0], all_3P[0])
    return np.asarray(all_3P[:, ranks_P < _CANDIDATES])


def _max_sketch_distance(words: int, min_similarity: float) -> int:
    """Convert a cosine similarity threshold to a Hamming distance limit for random-projection sign bits.

    Each embedding has `words` 64-bit words of such bits. The limit is three standard deviations above the
    expected distance at that similarity.
    """
    bits, share = 64 * words, math.acos(min_similarity) / math.pi
    return math.ceil(bits * share + 3 * math.sqrt(bits * share * (1 - share)))


def _keys(codes_NC: Bytes) -> Iterator[Words]:
    """Yield, for each LSH table, the embeddings' 64-bit sort keys, each packed from 12 small hash values."""
    digits = np.ascontiguousarray(codes_NC[:, :_DIGITS].T)
    for first in range(0, _DIGITS, _OWN_DIGITS):
        keys_N = np.zeros(len(codes_NC), np.uint64)
        for digit in range(first, first + _KEY_DIGITS):
            keys_N = keys_N << np.uint64(_DIGIT_BITS) | digits[digit % _DIGITS]
        yield keys_N


def _sketches(codes_NC: Bytes) -> Words:
    return np.ascontiguousarray(codes_NC[:, _DIGITS:]).view(np.uint64)


def _integers(vectors: Halves) -> Singles:
    return np.asarray(np.rint(vectors.astype(np.float32) * _SCALE))


@cache
def _directions(width: int) -> Singles:
    """Return the random projection matrix, whose entries are odd integers from -15 to 15.

    The entries come from a hash, because numpy's generators may change between releases.
    """
    random = np.frombuffer(hashlib.shake_128(b"directions").digest(width * _DIRECTIONS * _DIGITS), np.uint8)
    return np.asarray((random % 16).astype(np.float32).reshape(width, -1) * 2 - 15)
