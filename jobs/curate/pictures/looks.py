"""Decide whether two images look the same, from a 1,224-byte visual signature that scoring stores.

There are three tests, the cheapest first. A 64-bit perceptual *hash* of the luminance finds candidates. The
*colours* of 8x8 cells tell a red disc from a blue disc, whose hashes are alike. The *luminance* of 32x32
cells tells apart images that differ only in detail: pages of text, charts, signs, sheet music.

The details of two images count as the same if small changes turn one image into the other. Small changes are
a shift or scaling by up to about a cell, and changes of brightness, contrast or sharpness. Resizing,
compression, a slight crop or a faint watermark make such changes, but different words on a page do not. The
best change is found by a least-squares fit, as in image registration (Lucas and Kanade, 1981). No search is
needed here, because the change is linear in each cell's neighbours.

Shapes: N images, M other images, C bytes of 8x8 colours, L = S*S bytes of luminance, P cells away from the
sides, G cells of colour, K kinds of change.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import imagehash
import numpy as np
import numpy.typing as npt
import pyarrow as pa
from PIL import Image

from nextscale.infra.outputs.large_tables import convert_to_matrix

Bytes = npt.NDArray[np.uint8]
Floats = npt.NDArray[np.float64]
Ints = npt.NDArray[np.int64]

COLOUR_SIDE = 8
LUMINANCE_SIDE = 32

COLUMNS = ("perceptual_hash", "colours", "luminance")
"""The columns of the stored measures that make up an image's visual signature."""

MAX_OTHER_DETAIL = 0.11
"""The largest fraction of an image's detail that may stay unexplained when it is matched with a copy.

Among different pages, charts, signs and screenshots, the closest pair left 0.12 unexplained. Resized and
compressed copies leave at most 0.04.
"""

NOISE = 4.0
"""The variance of a cell's luminance that compression alone causes."""

_SATURATION_TOLERANCE = 0.15
"""The fraction by which a copy's saturation may differ without counting as a change of tint."""

_EDGE = 2
_SIDE = LUMINANCE_SIDE - 2 * _EDGE
_BLOCK = 1024
_FIRST_BATCH = 8
_Y, _X = (axis.ravel() for axis in np.mgrid[-1 : 1 : _SIDE * 1j, -1 : 1 : _SIDE * 1j])


@dataclass(frozen=True)
class Looks:
    """The visual signatures of N images: perceptual hashes, 8x8 colours and 32x32 luminance."""

    hashes_N: npt.NDArray[np.uint64]
    colours_NC: Bytes
    luminance_NL: Bytes

    def __len__(self) -> int:
        return len(self.hashes_N)

    @classmethod
    def of(cls, scores: pa.Table) -> Looks:
        """Read the visual signatures from a table that has the columns in `COLUMNS`."""
        colours_NC = convert_to_matrix(scores["colours"], COLOUR_SIDE**2 * 3)
        luminance_NL = convert_to_matrix(scores["luminance"], LUMINANCE_SIDE**2)
        return cls(scores["perceptual_hash"].to_numpy(), colours_NC, luminance_NL)

    @cached_property
    def _tones(self) -> npt.NDArray[np.int32]:
        """The sum of each colour channel over all cells of each image, as [3, N]."""
        cells = self.colours_NC.reshape(len(self), COLOUR_SIDE**2, 3)
        return np.asarray(np.einsum("nck->kn", cells, dtype=np.int32, order="C"))

    @cached_property
    def _known_details(self) -> Floats:
        return np.full(len(self), np.nan)

    def measure_details(self, rows: Ints) -> Floats:
        """Return the detail in some images: the mean squared deviation of cells from their 3x3 mean."""
        # Most images are never a candidate, and a few are candidates again and again.
        new = rows[np.isnan(self._known_details[rows])]
        for block in (new[at : at + _BLOCK] for at in range(0, len(new), _BLOCK)):
            self._known_details[block] = _details(self.luminance_NL[block])
        return self._known_details[rows]

    def first_like(
        self, others: Looks, one: int, near: Sequence[int] | Ints, max_colour_difference: float
    ) -> int | None:
        """Return the index of the first candidate that looks the same as image `one` of `others`, or None.

        The candidates, `near`, are the indices of this object's images with similar hashes. A candidate must
        match in both colours and details.
        """
        one_C, one_L = others.colours_NC[one], others.luminance_NL[one]
        # Start with a small batch, because a copy is usually among the first candidates.
        start, size = 0, _FIRST_BATCH
        while start < len(near):
            rows = np.asarray(near[start : start + size])
            start, size = start + size, _BLOCK
            # Flat images all share a hash, so prune cheaply: if all cells are alike, so are their sums.
            if len(rows) > _FIRST_BATCH:
                tones_31 = one_C.reshape(-1, 3).sum(0, dtype=np.int32)[:, None]
                apart = np.abs(self._tones.take(rows, axis=1) - tones_31).sum(0)
                rows = rows[apart <= len(one_C) * max_colour_difference + 1]
            if len(rows):
                rows = rows[colour_difference(one_C, self.colours_NC[rows]) <= max_colour_difference]
            if len(rows) and not np.array_equal(self.luminance_NL[rows[0]], one_L):
                rows = rows[self.measure_other_detail(one_L, rows) <= MAX_OTHER_DETAIL]
            if len(rows):
                return int(rows[0])
        return None

    def measure_other_detail(self, one_L: Bytes, rows: Ints) -> Floats:
        """Measure how much each image in `rows` differs in fine detail from the luminance grid `one_L`.

        `one_L` is first fitted to the image by a small shift, scaling, or change of brightness, contrast or
        sharpness. The result is the remaining squared error, as a fraction of the image's own detail.
        """
        cells_MP = _inner_cells(self.luminance_NL[rows])
        changed_PK = _change_basis(one_L)
        left = np.einsum("mp,mp->m", cells_MP, cells_MP) - ((cells_MP @ changed_PK) ** 2).sum(1)
        return np.asarray(left / cells_MP.shape[1] / (self.measure_details(rows) + NOISE))


def mirror_signature(row: Mapping[str, Any]) -> dict[str, Any]:
    """Derive the visual signature of an image's mirror image from the `COLUMNS` of the image."""
    colours_SS3 = np.frombuffer(row["colours"], np.uint8).reshape(COLOUR_SIDE, COLOUR_SIDE, 3)[:, ::-1]
    luminance_SS = np.frombuffer(row["luminance"], np.uint8).reshape(-1, LUMINANCE_SIDE)[:, ::-1]
    return {
        # The hash is computed from 32x32 cells too, so it differs from a measured hash in few bits.
        "perceptual_hash": int(str(imagehash.phash(Image.fromarray(luminance_SS))), 16),
        "colours": colours_SS3.tobytes(),
        "luminance": luminance_SS.tobytes(),
    }


def colour_difference(one_C: Bytes, others_MC: Bytes) -> Floats:
    """Return the largest colour difference in any of the 8x8 cells, between one image and each of M others.

    A cell's difference is the mean change of its channels or its change of tint, whichever is larger. The
    mean alone would confuse navy with black.
    """
    others_3MG = np.stack([others_MC[:, channel::3] for channel in range(3)]).astype(np.int16)
    one_31G = one_C.reshape(-1, 3).T[:, None].astype(np.int16)
    steps_3MG = others_3MG - one_31G
    chroma_MG = np.maximum(np.ptp(others_3MG, axis=0), np.ptp(one_31G, axis=0))
    tint_MG = np.ptp(steps_3MG, axis=0) - _SATURATION_TOLERANCE * chroma_MG
    return np.asarray(np.maximum(np.abs(steps_3MG).sum(axis=0) / 3, tint_MG).max(axis=1), np.float64)


def measure_cell_errors(one_L: Bytes, other_L: Bytes) -> tuple[Floats, float]:
    """Measure how much two luminance grids differ in each of the 28x28 cells away from their sides.

    `one_L` is first fitted to `other_L` by a small shift, scaling, or change of brightness, contrast or
    sharpness.

    Returns:
        The remaining squared errors as [28, 28], and the amount of detail in `other_L` to compare them with.
    """
    cells_P, changed_PK = _inner_cells(other_L[None])[0], _change_basis(one_L)
    errors_P = (cells_P - changed_PK @ (cells_P @ changed_PK)) ** 2
    return errors_P.reshape(_SIDE, _SIDE), float(_details(other_L[None])[0] + NOISE)


def _change_basis(one_L: Bytes) -> Floats:
    """Return an orthonormal basis [P, K] for slightly altered versions of a luminance grid.

    The basis spans small shifts, scalings, and changes of brightness, contrast and sharpness. P is the number
    of the grid's cells away from its sides.
    """
    middle, left, right, above, below = (
        _inner_cells(one_L[None], down, across)[0]
        for down, across in ((0, 0), (0, -1), (0, 1), (-1, 0), (1, 0))
    )
    moved_x, moved_y = right - left, below - above
    softened_x, softened_y = left + right - 2 * middle, above + below - 2 * middle
    # A shift that grows from the middle to the sides is a change of scale, to second order.
    scaled_x = [_X * moved_x, _X * softened_x, _X**2 * softened_x]
    scaled_y = [_Y * moved_y, _Y * softened_y, _Y**2 * softened_y]
    changed = [np.ones_like(middle), middle, moved_x, moved_y, softened_x, softened_y, *scaled_x, *scaled_y]
    basis_PK, sizes, _ = np.linalg.svd(np.stack(changed, -1), full_matrices=False)
    return np.asarray(basis_PK[:, sizes > 1e-9 * sizes[0]])


def _details(luminance_NL: Bytes) -> Floats:
    around_NP = sum(_inner_cells(luminance_NL, y, x) for y in (-1, 0, 1) for x in (-1, 0, 1)) / 9
    return np.asarray(((_inner_cells(luminance_NL) - around_NP) ** 2).mean(1))


def _inner_cells(luminance_NL: Bytes, down: int = 0, across: int = 0) -> Floats:
    """Return N images' 32x32 luminance grids without their outer cells, flattened to [N, P].

    The outer cells are left out because a crop may remove them. `down` and `across` shift the window by that
    many cells.
    """
    cells = luminance_NL.reshape(-1, LUMINANCE_SIDE, LUMINANCE_SIDE)
    rows, columns = (slice(_EDGE + by, _EDGE + by + _SIDE) for by in (down, across))
    return cells[:, rows, columns].reshape(len(cells), -1).astype(np.float64)
