"""Find the benchmark image that a training image is a copy of, with curation's tests for duplicates.

Shapes: N images of the benchmarks.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any

import numpy as np
import pyarrow as pa
from PIL import Image

from nextscale.jobs.common.media.images import decode_reduced
from nextscale.jobs.curate.pictures.looks import COLUMNS, Looks
from nextscale.jobs.curate.pictures.measures import SCORE_SIDE, SCORES_SCHEMA, measure

FIELDS = [SCORES_SCHEMA.field(name) for name in COLUMNS]

_MAX_COLOUR_DIFFERENCE = 24.0
"""The largest colour difference at which two images still count as copies.

It is three times the limit for duplicates, because a missed copy costs more here than a lost record.
"""


def decode_for_measures(data: bytes) -> Image.Image:
    """Decode an image at the reduced size that curation measures, with no limit on its pixel count.

    The caller must already have accepted the image's size.

    Raises:
        DecodeError: the image cannot be decoded.
    """
    return decode_reduced(data, SCORE_SIDE, sys.maxsize)[0]


def compute_signature(image: Image.Image) -> dict[str, Any]:
    """Compute an RGB image's perceptual signature for duplicate detection, as the values of `FIELDS`."""
    measures = measure(image)
    return {name: measures[name] for name in COLUMNS}


def compute_signatures(images: Iterable[Image.Image]) -> Looks:
    """Compute the perceptual signatures of several RGB images, for duplicate detection."""
    return Looks.of(pa.Table.from_pylist(list(map(compute_signature, images)), pa.schema(FIELDS)))


def find_original(known: Looks, looks: Looks, one: int, max_distance: int) -> int | None:
    """Return the index of the first benchmark image that a training image is a copy of, or None.

    `known` holds the perceptual signatures of the benchmark images. The training image's signature is entry
    `one` of `looks`. `max_distance` is the largest Hamming distance between the perceptual hashes of copies.
    """
    distance_N = np.bitwise_count(known.hashes_N ^ looks.hashes_N[one])
    return known.first_like(looks, one, np.flatnonzero(distance_N <= max_distance), _MAX_COLOUR_DIFFERENCE)
