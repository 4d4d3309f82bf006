"""Supply the code that shared stages and commands need for the family `subject`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.curate.behaviour import EXPORTED_IMAGE, Behaviour, Documents, Row
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.common.runtime.units import Unit
    from nextscale.jobs.curate.corrections.wanted import WantedRecords


class SubjectBehaviour(Behaviour):
    """The behaviour of subject pairs. A pair can span two shards, so a batch is a `PairBatch`."""

    export_columns = {
        "reference_image": EXPORTED_IMAGE,
        "instruction": pa.string(),
        "target_image": EXPORTED_IMAGE,
    } | dict.fromkeys(("subject", "group", "source"), pa.string())

    def build_documents(self, batch: Any, source: Source, forgotten: str | None) -> Documents:
        """Yield the document of each pair whose images are both unchanged."""
        from nextscale.jobs.curate.subject.restore import build_pairs

        return build_pairs(batch, source)

    def plan_restoring(self, wanted: WantedRecords) -> Sequence[Unit[Any]]:
        """Plan the units for the wanted pairs in which neither image is forgotten or blocked."""
        from nextscale.jobs.curate.subject.restore import plan_pairs

        return plan_pairs(wanted)

    def list_rows(self, batch: Any) -> Sequence[Row]:
        """Return the catalogue rows of a batch's pairs."""
        return list(batch.pairs)

    def build_export_row(self, document: Document, images: Sequence[Row]) -> Row:
        """Return the reference image, the instruction and the target image."""
        (instruction,) = (one.text for one in document.segments if isinstance(one, TextSegment))
        return {"reference_image": images[0], "instruction": instruction, "target_image": images[-1]}


BEHAVIOUR = SubjectBehaviour()
