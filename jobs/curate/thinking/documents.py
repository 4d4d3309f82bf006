"""The document of an instruction, the reasoning that follows from it, and the picture."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from nextscale.infra.document import Document, sample_id
from nextscale.jobs.curate.documents import drawing_document
from nextscale.jobs.curate.thinking import FAMILY
from nextscale.jobs.formats.curated_tars import Media

Row = Mapping[str, Any]


def triplet_id(row: Row) -> int:
    """The sample id of an instruction, its reasoning and a picture; by its source if there is no picture."""
    parts = (row["instruction"], row["reasoning"], row.get("sha256") or row["source"])
    return sample_id(FAMILY, [part.encode() for part in parts])


def triplet_document(row: Row, image: bytes, metadata: dict[str, Any]) -> tuple[Document, Media]:
    """The document of a row with `instruction`, `reasoning` and the fields of `picture_segment`."""
    metadata = {"source": row["source"]} | metadata
    return drawing_document(
        triplet_id(row), FAMILY, [row], [image], row["instruction"], metadata, row["reasoning"]
    )
