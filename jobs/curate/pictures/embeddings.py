"""The storage format of embeddings: Parquet tables with one row per decodable image, in half precision.

Shapes: N images, M images in one file, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.outputs.large_tables import convert_to_matrix
from nextscale.infra.outputs.manifest import read_manifest, read_table

SUFFIX = ".embeddings.parquet"

SCHEMA = pa.schema(
    [
        pa.field("sample_id", pa.uint64(), nullable=False),
        pa.field("source", pa.string(), nullable=False),
        pa.field("embedding", pa.binary(), nullable=False),  # half floats, little endian, unit length
        pa.field("aesthetic", pa.float64(), nullable=False),
    ]
)

Halves = npt.NDArray[np.float16]


def stack_embeddings(column: pa.ChunkedArray) -> Halves:
    """Convert a column of stored embeddings, which all have the same width, to an array [N, D]."""
    return convert_to_matrix(column, len(column[0].as_py()) if len(column) else 0).view("<f2")


def read_embeddings(folder: str, sources: Sequence[str]) -> Halves:
    """Read the embeddings [N, D] of the named images from a finished `t2i/embedded`, in the given order."""
    numbers = {source: number for number, source in enumerate(sources)}
    vectors_ND: Halves = np.empty((len(sources), 0), np.float16)
    for path in read_manifest(folder).paths(SUFFIX):
        table = read_table(storage.join(folder, path), ["source", "embedding"])
        rows_M = np.array([numbers.pop(source, -1) for source in table["source"].to_pylist()], np.int64)
        if (is_wanted_M := rows_M >= 0).any():
            part_MD = stack_embeddings(table["embedding"])
            if not vectors_ND.shape[1]:
                vectors_ND = np.empty((len(sources), part_MD.shape[1]), np.float16)
            vectors_ND[rows_M[is_wanted_M]] = part_MD[is_wanted_M]
    assert not numbers, f"{len(numbers)} images were never embedded"
    return vectors_ND
