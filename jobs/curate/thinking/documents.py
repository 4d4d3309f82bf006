"""Build chain-of-thought documents, which consist of an instruction, the reasoning and the image."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from nextscale.infra.outputs.document import Document, sample_id
from nextscale.infra.outputs.splits import SPLIT, split_metadata
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.curate.documents import drawing_document
from nextscale.jobs.curate.thinking import FAMILY

Row = Mapping[str, Any]


def triplet_id(row: Row) -> int:
    """Compute a triplet's sample id from its instruction, its reasoning and its image's checksum.

    If there is no image, the record's name replaces the checksum. Whitespace around a text does not count.
    """
    parts = (row["instruction"].strip(), row["reasoning"].strip(), row.get("sha256") or row["source"])
    return sample_id(FAMILY, [part.encode() for part in parts])


def triplet_document(
    row: Row, image: bytes, metadata: dict[str, Any], id_: int | None = None
) -> tuple[Document, Media]:
    """Build a chain-of-thought document (instruction, reasoning, image) from a catalogue row.

    The row needs `source`, `instruction`, `reasoning` and the fields that `picture_segment` reads. Without
    `id_`, the document's id is computed from the row.
    """
    metadata = {"source": row["source"]} | metadata | split_metadata(row.get(SPLIT))
    return drawing_document(
        id_ or triplet_id(row), FAMILY, [row], [image], row["instruction"], metadata, row["reasoning"]
    )
