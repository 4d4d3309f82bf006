"""Supply the code that shared stages and commands need for the family `thinking`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nextscale.jobs.curate.behaviour import Behaviour, Documents
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.curate.originals import ShardRows


class ThinkingBehaviour(Behaviour):
    """The behaviour of triplets of an instruction, reasoning and an image."""

    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Yield the document of each unchanged triplet."""
        from nextscale.jobs.curate.thinking.triplets import triplet_documents

        return triplet_documents(batch, source)


BEHAVIOUR = ThinkingBehaviour()
