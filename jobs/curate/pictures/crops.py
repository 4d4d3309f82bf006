"""Recognise the slight crops of some photos by their visual signatures alone.

The search for altered copies needs thumbnails, which a home must not keep of a forgotten image. Here, a grid
of crops is cut from each signature's luminance and colours. `Looks` tolerates the difference between a real
crop and the nearest one in the grid.

Shapes: N photos, K crops of a photo, A spans along one axis, S the 32 cells of the luminance along a side,
G the 8 cells of the colours, F the 8 frequencies of a hash.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import product
from typing import Any

import numpy as np
import numpy.typing as npt
from PIL import Image

from nextscale.jobs.curate.pictures.duplicates import HashIndex
from nextscale.jobs.curate.pictures.looks import COLOUR_SIDE, LUMINANCE_SIDE, Bytes, Floats, Looks

_CUTS = (0.0, 0.033, 0.067, 0.1)
"""The fractions that a crop takes from each side."""

_MIN_ENTROPY = 5.0
"""The entropy of the luminance, in bits, below which an image is a graphic. A moved shape is no copy."""

_MAX_DISTANCE, _MAX_OTHER_DETAIL, _MAX_MEAN_COLOUR_DIFFERENCE = 6, 0.4, 10.0
"""The limits for a crop. Cutting coarse cells leaves about 0.2 of the detail unexplained.

Among flower photos, a crop rarely left over 0.4, and another photo with a near hash left at least 0.7.
"""

_CANDIDATES = 8
"""The number of a photo's crops, with the nearest hashes, that are compared in full."""


def _build_stretchers(cells: int) -> Floats:
    """Return the matrices [A, cells, cells] that stretch each span of an axis over all of its cells."""
    identity = Image.fromarray(np.eye(cells, dtype=np.float32))
    boxes = ((0, start * cells, cells, (1 - end) * cells) for start, end in product(_CUTS, repeat=2))
    return np.array([identity.resize(identity.size, Image.Resampling.LANCZOS, one) for one in boxes], float)


_LUMINANCE_ASS, _COLOURS_AGG = _build_stretchers(LUMINANCE_SIDE), _build_stretchers(COLOUR_SIDE)
_DCT_AFS = (
    np.cos(np.pi / LUMINANCE_SIDE * np.outer(range(8), np.arange(LUMINANCE_SIDE) + 0.5)) @ _LUMINANCE_ASS
)


class CropIndex:
    """The perceptual hashes of the slight crops of some images, in which other images are looked up."""

    def __init__(self, looks: Looks) -> None:
        self._looks = looks
        self._rows_N = [row for row, one in enumerate(looks.luminance_NL) if _is_photo(one)]
        self._hashes_NK = np.empty((len(self._rows_N), len(_DCT_AFS) ** 2), np.uint64)
        for at, row in enumerate(self._rows_N):
            self._hashes_NK[at] = _hash_crops(looks.luminance_NL[row].reshape(-1, LUMINANCE_SIDE))

    def select_near(self, hashes_M: npt.NDArray[np.uint64]) -> npt.NDArray[np.bool_]:
        """Return which of M images may be crops, by their hashes."""
        is_near_M = np.zeros(len(hashes_M), np.bool_)
        for _, others in HashIndex(np.unique(self._hashes_NK)).near(hashes_M, _MAX_DISTANCE):
            is_near_M[others] = True
        return is_near_M

    def find_originals(self, image: Mapping[str, Any]) -> list[int]:
        """Return the rows of the photos of which an image, given by its measures, is a slight crop."""
        distances_NK = np.bitwise_count(self._hashes_NK ^ np.uint64(image["perceptual_hash"]))
        colours_C, luminance_L = (np.frombuffer(image[name], np.uint8) for name in ("colours", "luminance"))
        found = []
        for at in np.flatnonzero((distances_NK <= _MAX_DISTANCE).any(1)):
            nearest_K = np.argsort(distances_NK[at], kind="stable")[:_CANDIDATES]
            crops = self._cut(self._rows_N[at], nearest_K)
            errors_K = crops.measure_other_detail(luminance_L, np.arange(len(crops)))
            best = errors_K.argmin()
            change = np.abs(crops.colours_NC[best] - colours_C.astype(float)).mean()
            if errors_K[best] <= _MAX_OTHER_DETAIL and change <= _MAX_MEAN_COLOUR_DIFFERENCE:
                found.append(self._rows_N[at])
        return found

    def _cut(self, row: int, crops_K: npt.NDArray[np.intp]) -> Looks:
        """Return the luminance and the colours of some crops of an image."""
        down_K, across_K = np.divmod(crops_K, len(_LUMINANCE_ASS))
        luminance_SS = self._looks.luminance_NL[row].reshape(-1, LUMINANCE_SIDE).astype(float)
        cropped_KSS = _LUMINANCE_ASS[down_K] @ luminance_SS @ _LUMINANCE_ASS[across_K].mT
        # The colours are too coarse to be cropped alone, so their brightness comes from the finer grid.
        tints_3GG = self._looks.colours_NC[row].reshape(-1, COLOUR_SIDE, 3).transpose(2, 0, 1)
        tints_3GG = tints_3GG - _reduce(luminance_SS[None])
        tints_K3GG = _COLOURS_AGG[down_K, None] @ tints_3GG @ _COLOURS_AGG[across_K, None].mT
        colours_KGG3 = (tints_K3GG + _reduce(cropped_KSS)[:, None]).transpose(0, 2, 3, 1)
        return Looks(np.zeros(len(crops_K), np.uint64), _to_bytes(colours_KGG3), _to_bytes(cropped_KSS))


def _is_photo(luminance: Bytes) -> bool:
    fractions = np.unique_counts(luminance).counts / luminance.size
    return bool(-(fractions * np.log2(fractions)).sum() >= _MIN_ENTROPY)


def _hash_crops(luminance_SS: Bytes) -> npt.NDArray[np.uint64]:
    """Return the hash [K] of each crop of a luminance grid, in the form of `imagehash.phash`."""
    frequencies = ((_DCT_AFS @ luminance_SS)[:, None] @ _DCT_AFS.mT).reshape(-1, 64)
    bits = frequencies > np.median(frequencies, axis=1, keepdims=True)
    return np.packbits(bits).view(">u8").astype(np.uint64)


def _reduce(luminance_KSS: Floats) -> Floats:
    step = LUMINANCE_SIDE // COLOUR_SIDE
    return np.asarray(luminance_KSS.reshape(-1, COLOUR_SIDE, step, COLOUR_SIDE, step).mean((2, 4)))


def _to_bytes(cells: Floats) -> Bytes:
    return np.rint(cells).clip(0, 255).astype(np.uint8).reshape(len(cells), -1)
