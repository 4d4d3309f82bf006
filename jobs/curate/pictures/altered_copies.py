"""Find altered copies: images that were mirrored, cropped or framed, which a perceptual hash misses.

The search reads only the stored thumbnails and their embeddings. `copy_candidates.py` proposes a few
candidates for each image, and `is_altered_copy` aligns the image with each of them. The part that both show
must then agree everywhere, in colour and in detail. Colour variants, other photos of the same subject and
images with another word or object in them are therefore not copies. `altered_search.py` has the search of a
whole drop.

Shapes: H W pixels or cells, N images, D width of an embedding, C bytes of 8x8 colours.
"""

from __future__ import annotations

from dataclasses import dataclass

import cv2
import numpy as np
import pyarrow as pa

from nextscale.jobs.curate.pictures.alignment import (
    Alignment,
    Features,
    Pixels,
    estimate_alignment,
    find_features,
    warp_image,
)
from nextscale.jobs.curate.pictures.copy_candidates import WIDTH, Singles, embed_thumbnail
from nextscale.jobs.curate.pictures.looks import (
    COLOUR_SIDE,
    LUMINANCE_SIDE,
    colour_difference,
    measure_cell_errors,
)

MIN_ENTROPY = 3.0
"""The entropy of the luminance, in bits, below which an image is a flat graphic and is not searched for.

The direction, size and position of a symbol carry its meaning: `<` is no copy of `>`. Photos have over 5.
"""

MIN_OVERLAP = 0.4
"""The smallest fraction of each image that the other image must show too."""

MAX_COLOUR_DIFFERENCE = 12.0
"""The largest `colour_difference` of aligned copies. Compression and alignment alone rarely cause over 8."""

MAX_MEAN_ERROR = 0.06
"""The largest mean squared error between the luminance of aligned copies, as a fraction of their detail.

Copies rarely exceed 0.04. A second photo from the same spot usually has more, because leaves and hands move.
"""

MAX_LOCAL_ERROR, MAX_LOCAL_LEVELS = 0.5, 12.0
"""The largest such error in any 3x3 cells: as a fraction of the detail, and in levels of luminance (0..255).

Copies rarely exceed 0.4 and 10 levels. An added object of a fiftieth of the area gives over 1 and 20 levels.
"""

_MAX_TURN = np.radians(5)
"""The largest rotation between copies. An image that is upside down may mean something else."""

_RIM = 3
"""The number of pixels that are left out along the overlap's edges, into which a frame's colour bleeds."""

DESCRIPTOR = "descriptor"
"""The column of the measures with the embedding of the thumbnail, in the type `_STORED`."""

_STORED = np.dtype("<i2")


@dataclass(frozen=True)
class Gallery:
    """The stored JPEG thumbnails of N images, with their embeddings from `embed_thumbnail`."""

    thumbnails: pa.ChunkedArray
    embeddings_ND: Singles

    def __len__(self) -> int:
        return len(self.thumbnails)

    @classmethod
    def read(cls, measures: pa.Table) -> Gallery:
        """Take the thumbnails and their embeddings from a table. Older outputs have no embeddings yet."""
        gallery = cls(measures["thumbnail"], np.empty((len(measures), WIDTH), np.float32))
        stored = measures[DESCRIPTOR] if DESCRIPTOR in measures.column_names else pa.nulls(len(measures))
        for index, one in enumerate(stored):
            data = one.as_py() or describe_thumbnail(gallery.thumbnails[index].as_py())
            gallery.embeddings_ND[index] = np.frombuffer(data, _STORED)
        return gallery

    def list_descriptors(self) -> pa.Array:
        """Return the embeddings as a column."""
        return pa.array(map(bytes, self.embeddings_ND.astype(_STORED)), pa.binary())

    def decode(self, index: int) -> Pixels:
        """Return the RGB pixels of one thumbnail."""
        return decode_thumbnail(self.thumbnails[index].as_py())


def decode_thumbnail(data: bytes) -> Pixels:
    """Return the RGB pixels of a stored thumbnail."""
    # Scoring wrote the file, so it needs none of the slower checks for a source's images.
    return np.asarray(cv2.imdecode(np.frombuffer(data, np.uint8), cv2.IMREAD_COLOR_RGB), np.uint8)


def describe_thumbnail(data: bytes) -> bytes:
    """Return the value of the column `DESCRIPTOR` for a thumbnail."""
    return embed_thumbnail(decode_thumbnail(data)).astype(_STORED).tobytes()


def select_searchable(scores: pa.Table) -> list[int]:
    """Return the rows of a table of measures whose images can have altered copies: all but flat graphics."""
    return [row for row, bits in enumerate(scores["entropy"].to_pylist()) if (bits or 0) >= MIN_ENTROPY]


@dataclass(frozen=True)
class Enlarged:
    """An enlarged RGB thumbnail with its keypoints."""

    pixels_HW3: Pixels
    features: Features


def enlarge_thumbnail(pixels_HW3: Pixels, mirrored: bool = False) -> Enlarged:
    """Enlarge a thumbnail or its mirror image two to four times, and find its keypoints.

    A keypoint needs a patch of 15 pixels around it.
    """
    factor = float(np.clip(128 / min(pixels_HW3.shape[:2]), 2, 4))
    source_HW3 = pixels_HW3[:, ::-1] if mirrored else pixels_HW3
    large_HW3 = np.asarray(cv2.resize(source_HW3, None, None, factor, factor, cv2.INTER_CUBIC), np.uint8)
    return Enlarged(large_HW3, find_features(_to_grey(large_HW3)))


def is_altered_copy(one: Enlarged, other: Enlarged) -> bool:
    """Align two thumbnails, and return whether they show the same image where they overlap.

    Images without texture cannot be aligned, and are never copies.
    """
    if (alignment := estimate_alignment(one.features, other.features)) is None:
        return False
    overlaps = _crop_to_overlap(one.pixels_HW3, other.pixels_HW3, alignment)
    return overlaps is not None and _have_same_colours(*overlaps) and _have_same_details(*overlaps)


def _have_same_colours(one_HW3: Pixels, other_HW3: Pixels) -> bool:
    one_C, other_C = (_average_cells(image, COLOUR_SIDE).ravel() for image in (one_HW3, other_HW3))
    return bool(colour_difference(one_C, other_C[None])[0] <= MAX_COLOUR_DIFFERENCE)


def _have_same_details(one_HW3: Pixels, other_HW3: Pixels) -> bool:
    # The fit leaves out the two outermost cells of a grid. Padding one of them lets it see more.
    grids = (_average_cells(_to_grey(image), LUMINANCE_SIDE - 2) for image in (one_HW3, other_HW3))
    errors_HW, detail = measure_cell_errors(*(np.pad(grid, 1, "edge").ravel() for grid in grids))
    worst = np.lib.stride_tricks.sliding_window_view(errors_HW, (3, 3)).mean(axis=(2, 3)).max()
    local_limit = min(MAX_LOCAL_ERROR * detail, MAX_LOCAL_LEVELS**2)
    return bool(errors_HW.mean() <= MAX_MEAN_ERROR * detail and worst <= local_limit)


def _crop_to_overlap(
    one_HW3: Pixels, other_HW3: Pixels, alignment: Alignment
) -> tuple[Pixels, Pixels] | None:
    """Crop two aligned images to the part that they share. Return None if they share too little."""
    if abs(np.arctan2(alignment.matrix_23[1, 0], alignment.matrix_23[0, 0])) > _MAX_TURN:
        return None
    moved_HW3, overlap_HW = warp_image(one_HW3, alignment, (other_HW3.shape[1], other_HW3.shape[0]))
    moved_area = one_HW3.shape[0] * one_HW3.shape[1] * alignment.scale**2
    if overlap_HW.sum() < MIN_OVERLAP * max(overlap_HW.size, moved_area):
        return None
    # After a slight rotation, the outermost rows and columns are only partly covered.
    rows, columns = (
        np.flatnonzero(sums > 0.9 * sums.max()) for sums in (overlap_HW.sum(1), overlap_HW.sum(0))
    )
    box = np.s_[rows[0] + _RIM : rows[-1] + 1 - _RIM, columns[0] + _RIM : columns[-1] + 1 - _RIM]
    return (moved_HW3[box], other_HW3[box]) if other_HW3[box].size else None


def _to_grey(pixels_HW3: Pixels) -> Pixels:
    return np.asarray(cv2.cvtColor(pixels_HW3, cv2.COLOR_RGB2GRAY), np.uint8)


def _average_cells(pixels: Pixels, side: int) -> Pixels:
    """Average an image over `side` x `side` cells."""
    return np.asarray(cv2.resize(pixels, (side, side), interpolation=cv2.INTER_AREA), np.uint8)
