"""Supply the code that shared stages and commands need for the family `edit`."""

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
    from nextscale.jobs.curate.originals import ShardRows


class EditBehaviour(Behaviour):
    """The behaviour of image edits."""

    export_columns = {
        "input_images": pa.list_(EXPORTED_IMAGE),
        "instruction": pa.string(),
        "output_image": EXPORTED_IMAGE,
    } | dict.fromkeys(("task", "subset", "source", "group"), pa.string())

    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Yield a document with the inputs, the instruction and the result of each unchanged edit."""
        from nextscale.jobs.curate.edit.documents import documents

        return documents(batch, source)

    def plan_restoring(self, wanted: WantedRecords) -> Sequence[Unit[Any]]:
        """Plan the units, and give each row the task that a stage after its rejection would have set."""
        from nextscale.jobs.curate.edit.tasks import task_by_words

        rows = wanted.take_rows()
        for row in rows:
            row["instruction"] = row["instruction"] or ""
            row["task"] = row.get("task") or task_by_words(row["instruction"]) or "other"
        return wanted.plan_units(rows)

    def build_export_row(self, document: Document, images: Sequence[Row]) -> Row:
        """Return the input images, the instruction and the output image."""
        (instruction,) = (one.text for one in document.segments if isinstance(one, TextSegment))
        return {"input_images": images[:-1], "instruction": instruction, "output_image": images[-1]}


BEHAVIOUR = EditBehaviour()
