"""Embeddings of whole units, shared by all stages and drops of a home: text-to-image and subject pairs of one
source embed it once, and a drop that grows embeds only the shards that changed.

Rounding depends on an image's batch. So an entry is named by all images of a unit, and holds exactly what
embedding them again would give.

Shapes: N images, D width of an embedding.
"""

from __future__ import annotations

import hashlib
import io
from collections.abc import Sequence

import numpy as np

from nextscale.infra import storage
from nextscale.infra.manifest import digest
from nextscale.jobs.curate.originals import Row
from nextscale.jobs.curate.pictures.embeddings import Halves
from nextscale.jobs.runtime.batch_runner import Runner

_FORMAT = 1
"""Raise it when the same encoder gives other embeddings."""

_CHECKSUM = 64


class EmbeddingCache:
    """The entries of one encoder on one type of device, in one precision and batch size."""

    def __init__(self, folder: str, encoder: str, runner: Runner) -> None:
        rounding = runner.settings.model_dump(include={"precision", "batch_size"}, exclude_defaults=True)
        self._folder, self._key = folder, [_FORMAT, encoder, runner.device, *sorted(rounding.items())]

    def read(self, rows: Sequence[Row]) -> Halves | None:
        """The embeddings [N, D] that were stored for these rows; None if there are none, or damaged ones."""
        data = storage.find_bytes(self._uri(rows)) or b""
        checksum, content = data[:_CHECKSUM], data[_CHECKSUM:]
        return np.load(io.BytesIO(content)) if checksum == _checksum(content) else None

    def store(self, rows: Sequence[Row], vectors_ND: Halves) -> None:
        """Write an entry atomically."""
        file = io.BytesIO()
        np.save(file, vectors_ND)
        storage.publish_bytes(self._uri(rows), _checksum(file.getvalue()) + file.getvalue())

    def _uri(self, rows: Sequence[Row]) -> str:
        name = digest([*self._key, [(row["source"], row["sha256"]) for row in rows]])
        return storage.join(self._folder, "embeddings", name[:2], name)


def _checksum(content: bytes) -> bytes:
    return hashlib.sha256(content).hexdigest().encode()
