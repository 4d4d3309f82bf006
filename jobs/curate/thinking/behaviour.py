"""Supply the code that shared stages and commands need for the family `thinking`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import pyarrow as pa

from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.curate.behaviour import EXPORTED_IMAGE, Behaviour, Documents, Row
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.curate.originals import ShardRows


class ThinkingBehaviour(Behaviour):
    """The behaviour of triplets of an instruction, reasoning and an image."""

    export_columns = {"image": EXPORTED_IMAGE} | dict.fromkeys(
        ("instruction", "reasoning", "source"), pa.string()
    )

    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Yield the document of each unchanged triplet."""
        from nextscale.jobs.curate.thinking.triplets import triplet_documents

        return triplet_documents(batch, source)

    def build_export_row(self, document: Document, images: Sequence[Row]) -> Row:
        """Return the instruction, the reasoning and the image."""
        instruction, *reasoning = (one.text for one in document.segments if isinstance(one, TextSegment))
        return {"instruction": instruction, "reasoning": "\n".join(reasoning), "image": images[0]}


BEHAVIOUR = ThinkingBehaviour()
