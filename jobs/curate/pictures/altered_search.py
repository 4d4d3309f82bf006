"""Search a drop for altered copies, among its own images or among other images.

An image's candidates depend on which earlier images are copies, so images are decided in order. Aligning is
the slow part. Rehearsals therefore guess its results to collect the pairs that matter, and workers align
those pairs. The last pass aligns any other pair itself, so the guesses never affect the result.

Shapes: N possible originals, M images to decide on, K neighbours, P pairs, D width of an embedding. An axis
of length 2 has an image as it is, and mirrored.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache, partial

import cv2
import numpy as np
import numpy.typing as npt

from nextscale.infra.system.metering import get_meter
from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.pictures.altered_copies import (
    Enlarged,
    Gallery,
    decode_thumbnail,
    enlarge_thumbnail,
    is_altered_copy,
)
from nextscale.jobs.curate.pictures.copy_candidates import (
    METRIC,
    compute_distances,
    has_candidates,
    propose_candidates,
)
from nextscale.jobs.curate.pictures.neighbour_index import Ints, NeighbourIndex, Neighbours
from nextscale.jobs.curate.pictures.thumbnail_cache import ThumbnailCache, hash_thumbnail

Pair = tuple[int, int, bool]
"""The rows of an image and of its candidate, and whether the image has to be mirrored."""

Proposer = Callable[[Ints], Iterable[list[Pair]]]
"""A function that yields each image's candidates, given the originals [N] of the images decided so far.

The caller fills in that array between two images. It has -1 for an image that is no copy.
"""

_IS_COPY = b"\1"


def find_originals(images: Gallery, steps: ArraySteps, earlier: Gallery | None = None) -> list[int | None]:
    """Return, for each image, the row of the image of which it is an altered copy, or None.

    The originals are in `earlier` if it is given, or else among the preceding images that are no copies. A
    series of crops therefore links no images that differ.
    """
    originals = images if earlier is None else earlier
    if not len(images) or not len(originals):
        return [None] * len(images)
    index = NeighbourIndex(originals.embeddings_ND.astype(np.int16), METRIC, steps, len(images))
    neighbours = index.find_earlier() if earlier is None else index.find(images.embeddings_ND)
    propose: Proposer = partial(_propose, images, originals, neighbours)
    # Across drops, no decision changes the candidates, so they are proposed once.
    fixed = None if earlier is None else list(propose(np.full(len(earlier), -1)))
    cache = ThumbnailCache(steps.cache, "within-drop" if earlier is None else "across-drops")
    found = _Search(images, originals, lambda originals_N: fixed or propose(originals_N), cache).run(steps)
    cache.save()
    return found


def _propose(
    images: Gallery, originals: Gallery, neighbours: Neighbours, originals_N: Ints
) -> Iterator[list[Pair]]:
    has_candidates_M = has_candidates(1 - neighbours.cosines_MK)
    for row, rows_K in enumerate(neighbours.rows_MK):
        if has_candidates_M[row] or originals_N[rows_K].max() >= 0:
            others_K = neighbours.list_kept(row, originals_N)
            query_1D, others_KD = images.embeddings_ND[row, None], originals.embeddings_ND[others_K]
            candidates = propose_candidates(compute_distances(query_1D, others_KD)[0])
            yield [(row, int(others_K[at]), mirrored) for at, mirrored in candidates]
        else:
            yield []


@dataclass
class _Search:
    """The candidates of all images, and the results of the alignments so far."""

    images: Gallery
    originals: Gallery
    propose: Proposer
    cache: ThumbnailCache
    aligned: dict[Pair, bool] = field(default_factory=dict)

    def run(self, steps: ArraySteps) -> list[int | None]:
        """Return each image's original or None."""
        # The second guess suits a large group of copies, which the first rehearsal takes for distinct images.
        for guess in (False, True):
            found, guessed = self._rehearse(guess)
            if not guessed:
                return found
            self._align(guessed, steps)
        return self._decide(lambda pair: self._align([pair], ArraySteps())[0])

    def _rehearse(self, guess: bool) -> tuple[list[int | None], list[Pair]]:
        """Decide as if every new alignment gave `guess`. Also return the pairs that were guessed."""
        guessed: list[Pair] = []

        def note(pair: Pair) -> bool:
            guessed.append(pair)
            return guess

        return self._decide(note), guessed

    def _decide(self, is_copy: Callable[[Pair], bool]) -> list[int | None]:
        """Return each image's original or None, and call `is_copy` for the pairs that are not aligned yet."""
        originals_N, found = np.full(len(self.originals), -1), list[int | None]()
        for row, pairs in enumerate(self.propose(originals_N)):
            copies = (one for one in pairs if (self.aligned[one] if self._recall(one) else is_copy(one)))
            found.append(original := next((other for _, other, _ in copies), None))
            if original is not None and self.originals is self.images:
                originals_N[row] = original
        return found

    def _recall(self, pair: Pair) -> bool:
        """Return whether a pair's result is in `aligned`, after looking for it in the cache."""
        if pair not in self.aligned and (result := self.cache.get(self._make_key(pair))) is not None:
            self.aligned[pair] = result == _IS_COPY
            get_meter().is_partial = True  # `plan` must not take this run's speed for that of new images.
        return pair in self.aligned

    def _align(self, pairs: list[Pair], steps: ArraySteps) -> list[bool]:
        """Align pairs, and record and return their results in the order of their candidates."""
        # A few images are the candidates of many, and a work unit finds each image's keypoints only once.
        pairs = sorted(pairs, key=lambda pair: pair[1])
        keys = list(map(self._make_key, pairs))
        are_copies: list[bool] = steps.compute(
            _align_all,
            lambda span: list(map(self._read, pairs[span])),
            len(pairs),
            "pairs aligned",
            cost=8,
            keys=keys,
        ).tolist()
        for pair, key, is_copy in zip(pairs, keys, are_copies, strict=True):
            self.aligned[pair] = is_copy
            self.cache.put(key, bytes([is_copy]))
        return are_copies

    def _make_key(self, pair: Pair) -> bytes:
        one, other, mirrored = self._read(pair)
        return hash_thumbnail(one) + hash_thumbnail(other) + bytes([mirrored])

    def _read(self, pair: Pair) -> tuple[bytes, bytes, bool]:
        row, other, mirrored = pair
        return self.images.thumbnails[row].as_py(), self.originals.thumbnails[other].as_py(), mirrored


def _align_all(pairs: list[tuple[bytes, bytes, bool]]) -> npt.NDArray[np.bool_]:
    cv2.setNumThreads(1)  # The other cores belong to other workers.

    @lru_cache(256)
    def enlarge(data: bytes, mirrored: bool) -> Enlarged:
        return enlarge_thumbnail(decode_thumbnail(data), mirrored)

    enlarged = ((enlarge(one, mirrored), enlarge(other, False)) for one, other, mirrored in pairs)
    return np.array([is_altered_copy(*pair) for pair in enlarged], np.bool_)
