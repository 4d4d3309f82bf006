"""Supply the code that shared stages and commands need for the family `text`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import pyarrow as pa

from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.curate.behaviour import ANY_SIZE, LOSS_MASK, Behaviour, Documents, Row, build_loss_mask
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.curate.originals import ShardRows


class TextBehaviour(Behaviour):
    """The behaviour of plain texts and text dialogues."""

    export_columns = (
        {"text": pa.string(), "turns": pa.list_(pa.string())}
        | dict.fromkeys(("subset", "source"), pa.string())
        | LOSS_MASK
    )

    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Yield the document of each unchanged text."""
        from nextscale.jobs.curate.text.documents import text_documents

        return ((document, {}) for document, _ in text_documents(batch, source, ANY_SIZE))

    def build_export_row(self, document: Document, images: Sequence[Row]) -> Row:
        """Return the whole text and, for a dialogue, also its turns."""
        texts = [one.text for one in document.segments if isinstance(one, TextSegment)]
        return {
            "text": "\n".join(texts),
            "turns": texts if len(texts) > 1 else [],
            "loss_mask": build_loss_mask(document),
        }


BEHAVIOUR = TextBehaviour()
