"""A cache of the image embeddings of whole units, shared by all stages and drops of a home.

With this cache, a source that feeds both text-to-image and subject pairs is embedded once, and a drop that
grows embeds only the shards that changed. Rounding errors depend on an image's batch. An entry is therefore
keyed by all images of a unit, and holds exactly the values that embedding the unit again would give.

Shapes: N images, D width of an embedding.
"""

from __future__ import annotations

import io
from collections.abc import Sequence

import numpy as np

from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.fingerprints.baseline import dump_compactly
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.curate.originals import Row
from nextscale.jobs.curate.pictures.embeddings import Halves

_FORMAT = 1
"""The version of the cache entries. Increase it when a code change alters the embeddings of an encoder."""


class EmbeddingCache:
    """A file cache of embeddings for one combination of encoder, device type, precision and batch size."""

    def __init__(self, folder: str, encoder: str, runner: Runner) -> None:
        names = ("precision", "batch_size", "reduced_decoding")
        rounding = {name: value for name, value in dump_compactly(runner.settings).items() if name in names}
        self._folder, self._key = folder, [_FORMAT, encoder, runner.device, *sorted(rounding.items())]

    def may_have(self, planned: Sequence[Row]) -> bool:
        """Return whether a unit with these catalogue rows was stored, without reading its images."""
        return storage.exists(self._uri(planned))

    def read(self, rows: Sequence[Row]) -> Halves | None:
        """Read the cached embeddings [N, D] of these rows, or return None if missing or damaged."""
        content = read_entry(self._uri(rows))
        return np.load(io.BytesIO(content)) if content else None

    def store(self, rows: Sequence[Row], vectors_ND: Halves, planned: Sequence[Row]) -> None:
        """Write the embeddings of these rows to the cache atomically, with a checksum.

        Reading may reorder, crop or skip the `planned` rows. An empty entry then marks them for `may_have`.
        """
        file = io.BytesIO()
        np.save(file, vectors_ND)
        write_entry(self._uri(rows), file.getvalue())
        if self._uri(planned) != self._uri(rows) and not self.may_have(planned):
            storage.publish_bytes(self._uri(planned), b"")

    def _uri(self, rows: Sequence[Row]) -> str:
        name = digest([*self._key, [(row["source"], row["sha256"]) for row in rows]])
        return storage.join(self._folder, "embeddings", name[:2], name)
