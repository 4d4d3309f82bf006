"""Find altered copies of the images of earlier drops, by the thumbnails that those drops store.

With `altered_copies: across_drops`, `t2i/deduplicated` stores the thumbnail and its embedding for each kept
image in `data/thumbnails.parquet`. A drop is compared with the latest `MAX_IMAGES` of these images,
which bounds its time and memory.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import FileEntry, Output, read_manifest, read_table
from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.pictures.altered_copies import DESCRIPTOR, Gallery, select_searchable
from nextscale.jobs.curate.pictures.altered_search import find_originals

THUMBNAILS = "data/thumbnails.parquet"

MAX_IMAGES = 1 << 16
"""The number of earlier drops' images that a drop is compared with. They take about 400 MB."""


@dataclass(frozen=True)
class DropThumbnails:
    """The thumbnails of a drop's images that are no flat graphics, with their rows and sample ids."""

    rows: list[int]
    ids: pa.ChunkedArray
    gallery: Gallery

    @classmethod
    def read(cls, scores: pa.Table) -> DropThumbnails:
        """Take the thumbnails from a table of measures."""
        rows = select_searchable(scores)
        chosen = scores.take(pa.array(rows, pa.int64()))
        return cls(rows, chosen["sample_id"], Gallery.read(chosen))

    def find_in(
        self, earlier: Sequence[str], steps: ArraySteps, without: Collection[int]
    ) -> dict[int, tuple[int, str]]:
        """Map the row of each altered copy to the sample id of its original, and the name of that drop.

        Args:
            earlier: the finished `t2i/deduplicated` folders of the earlier drops, in order.
            steps: the job's workers.
            without: the rows to leave out of the search.
        """
        if (recent := _read_recent(earlier)) is None:
            return {}
        originals = Gallery.read(recent.rename_columns({"embedding": DESCRIPTOR}))
        left = np.flatnonzero([row not in without for row in self.rows])
        own = Gallery(self.gallery.thumbnails.take(left), self.gallery.embeddings_ND[left])
        found = {}
        for row, original in zip(left, find_originals(own, steps, originals), strict=True):
            if original is not None:
                id_, drop = (recent[name][original].as_py() for name in ("sample_id", "drop"))
                found[self.rows[row]] = id_, drop
        return found

    def publish(self, output: Output, is_useful: pa.Array) -> FileEntry:
        """Store the thumbnails for later drops. `is_useful` says for each of the drop's rows whether to."""
        embeddings = self.gallery.list_descriptors()
        table = pa.table(
            {"sample_id": self.ids, "thumbnail": self.gallery.thumbnails, "embedding": embeddings}
        )
        return output.publish_table(THUMBNAILS, table.filter(is_useful.take(pa.array(self.rows, pa.int64()))))


def _read_recent(earlier: Sequence[str]) -> pa.Table | None:
    """Read the stored thumbnails of the latest drops, with a column `drop`. Return None if there are none."""
    tables: list[pa.Table] = []
    left = MAX_IMAGES
    for folder in reversed(earlier):
        manifest = read_manifest(folder)
        if THUMBNAILS in manifest.paths(".parquet"):
            table = read_table(storage.join(folder, THUMBNAILS)).slice(0, left)
            tables.append(
                table.append_column("drop", pa.array([manifest.partition] * len(table), pa.string()))
            )
            left -= len(table)
        if not left:
            break
    return pa.concat_tables(tables) if left < MAX_IMAGES else None
