"""The storage format of embeddings: Parquet tables with one row per decodable image, in half precision.

Shapes: N images, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.infra.files import storage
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


def read_embeddings(folder: str, sources: Sequence[str]) -> Halves:
    """Read the embeddings [N, D] of the named images from a finished `t2i/embedded`, in the given order."""
    numbers = {source: number for number, source in enumerate(sources)}
    vectors_ND: Halves = np.empty((len(sources), 0), np.float16)
    for path in read_manifest(folder).paths(SUFFIX):
        table = read_table(storage.join(folder, path), ["source", "embedding"])
        for source, data in zip(table["source"].to_pylist(), table["embedding"], strict=True):
            if (number := numbers.pop(source, None)) is None:
                continue
            vector_D = np.frombuffer(data.as_py(), "<f2")
            if not vectors_ND.shape[1]:
                vectors_ND = np.empty((len(sources), len(vector_D)), np.float16)
            vectors_ND[number] = vector_D
    assert not numbers, f"{len(numbers)} images were never embedded"
    return vectors_ND
