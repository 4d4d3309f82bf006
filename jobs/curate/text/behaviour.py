"""Supply the code that shared stages and commands need for the family `text`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nextscale.jobs.curate.behaviour import ANY_SIZE, Behaviour, Documents
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.curate.originals import ShardRows


class TextBehaviour(Behaviour):
    """The behaviour of plain texts and text dialogues."""

    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Yield the document of each unchanged text."""
        from nextscale.jobs.curate.text.mix import text_documents

        return ((document, {}) for document, _ in text_documents(batch, source, ANY_SIZE))


BEHAVIOUR = TextBehaviour()
