"""Search stored measures for mirrored, cropped and framed copies of some images, which `forget` lists.

The search reads the thumbnails of the scoring stages. It therefore also finds copies that curation did not
compare, such as those that a filter rejected, and it works with any recipe.

Shapes: M images to find copies of, N other images. An axis of length 2 is an image as it is, and mirrored.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import partial

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.outputs.large_tables import convert_to_matrix
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.curate.pictures.altered_copies import (
    DESCRIPTOR,
    Gallery,
    enlarge_thumbnail,
    is_altered_copy,
    select_searchable,
)
from nextscale.jobs.curate.pictures.copy_candidates import compute_distances, list_nearest
from nextscale.jobs.curate.pictures.looks import COLOUR_SIDE

MAX_DISTANCE, MAX_CANDIDATES = 0.05, 32
"""An image is aligned with at most this many others, which must be within this cosine distance."""

_MAX_COLOUR_SHIFT = 40
"""The largest difference (0..255) in the mean colour of two copies' middles. Other images are not decoded."""

_COLUMNS = ["sample_id", "entropy", "colours", "thumbnail", DESCRIPTOR]

_concatenate = partial(pa.concat_tables, promote_options="default")
"""A function that joins tables of which the older ones have no descriptors."""


def find_altered_copies(uris: Sequence[str], ids: Collection[int]) -> set[int]:
    """Return the sample ids of the altered copies of some images.

    Args:
        uris: the per-shard tables of the scoring stages, which have the images and any copies.
        ids: the sample ids of the images.
    """
    wanted = pa.array(ids, pa.uint64())
    own = [table.filter(pc.is_in(table["sample_id"], wanted)) for table in _read_images(uris)]
    if not any(own):
        return set()
    images = _concatenate(own)
    queries, colours_M3 = Gallery.read(images), _average_middles(images)
    near = _concatenate(_select_near(table, queries, colours_M3) for table in _read_images(uris))
    near = near.filter(pc.invert(pc.is_in(near["sample_id"], wanted)))
    others, found = Gallery.read(near), set[int]()
    for query in range(len(queries)):
        distances_2N = compute_distances(queries.embeddings_ND[query, None], others.embeddings_ND)[0]
        for other, mirrored in list_nearest(distances_2N, MAX_DISTANCE, MAX_CANDIDATES):
            one = enlarge_thumbnail(queries.decode(query), mirrored)
            if is_altered_copy(one, enlarge_thumbnail(others.decode(other))):
                found.add(near["sample_id"][other].as_py())
    return found


def _read_images(uris: Sequence[str]) -> Iterator[pa.Table]:
    """Yield the measures of the images that can have altered copies, by shard, and each image only once."""
    seen: set[int] = set()
    for uri in uris:
        table = read_table(uri, _COLUMNS)
        ids = table["sample_id"].to_pylist()
        if rows := [row for row in select_searchable(table) if ids[row] not in seen]:
            seen.update(ids[row] for row in rows)
            yield table.take(rows)


def _select_near(images: pa.Table, queries: Gallery, colours_M3: npt.NDArray[np.float64]) -> pa.Table:
    """Return the rows of the images whose colours and embedding are near those of any query."""
    shifts_MN = np.abs(colours_M3[:, None] - _average_middles(images)).max(axis=2)
    images = images.filter(shifts_MN.min(axis=0) <= _MAX_COLOUR_SHIFT)
    distances_M2N = compute_distances(queries.embeddings_ND, Gallery.read(images).embeddings_ND)
    return images.filter(distances_M2N.min(axis=(0, 1)) <= MAX_DISTANCE)


def _average_middles(images: pa.Table) -> npt.NDArray[np.float64]:
    """Return the mean colour of each image's middle, as [N, 3]."""
    cells = convert_to_matrix(images["colours"], 3 * COLOUR_SIDE**2).reshape(-1, COLOUR_SIDE, COLOUR_SIDE, 3)
    return np.asarray(cells[:, 2:-2, 2:-2].mean(axis=(1, 2)))
