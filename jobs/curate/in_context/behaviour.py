"""Supply the code that shared stages and commands need for the family `in_context`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from nextscale.jobs.curate.behaviour import Behaviour, Documents
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.curate.originals import ShardRows


class InContextBehaviour(Behaviour):
    """The behaviour of in-context edits."""

    export_columns = dict(Behaviour.export_columns) | dict.fromkeys(("task", "instruction"), pa.string())

    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Yield nothing, because the family has no source to read records from."""
        return iter(())

    def count_images(self, curation: Mapping[str, Any], max_frames: int) -> int:
        """Return the number of images in the examples and the query together."""
        edit = curation["edit"]
        return 2 * (edit.in_context.examples + 1) if edit and edit.in_context else 1


BEHAVIOUR = InContextBehaviour()
