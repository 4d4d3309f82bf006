"""Which image of a benchmark an image is a copy of, by the tests that curation uses for duplicates.

Shapes: N images of the benchmarks.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any

import numpy as np
import pyarrow as pa
from PIL import Image

from nextscale.jobs.curate.pictures.looks import COLUMNS, Looks
from nextscale.jobs.curate.pictures.measures import SCORE_SIDE, SCORES_SCHEMA, measure
from nextscale.jobs.media.images import decode_reduced

FIELDS = [SCORES_SCHEMA.field(name) for name in COLUMNS]

_MAX_COLOUR_DIFFERENCE = 24.0
"""Three times that of duplicates: here, a copy that is missed costs more than a record that is lost."""


def reduced(data: bytes) -> Image.Image:
    """An image whose size was already accepted, decoded as for its measures.

    Raises:
        DecodeError: it cannot be decoded.
    """
    return decode_reduced(data, SCORE_SIDE, sys.maxsize)[0]


def look_of(image: Image.Image) -> dict[str, Any]:
    """The values of `FIELDS` for an RGB image."""
    measures = measure(image)
    return {name: measures[name] for name in COLUMNS}


def looks_of(images: Iterable[Image.Image]) -> Looks:
    """What some RGB images look like."""
    return Looks.of(pa.Table.from_pylist(list(map(look_of, images)), pa.schema(FIELDS)))


def original_of(known: Looks, looks: Looks, one: int, max_distance: int) -> int | None:
    """The first of the `known` images of which image `one` of `looks` is a copy, or None."""
    distance_N = np.bitwise_count(known.hashes_N ^ looks.hashes_N[one])
    return known.first_like(looks, one, np.flatnonzero(distance_N <= max_distance), _MAX_COLOUR_DIFFERENCE)
