"""Supply the code that shared stages and commands need for the family `t2i`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment
from nextscale.infra.words import normalise
from nextscale.jobs.curate.behaviour import EXPORTED_IMAGE, Behaviour, Documents, Row
from nextscale.jobs.curate.captions import apply_template, fallback_caption
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.common.runtime.units import Unit
    from nextscale.jobs.curate.corrections.wanted import WantedRecords
    from nextscale.jobs.curate.originals import ShardRows


class T2IBehaviour(Behaviour):
    """The behaviour of captioned images."""

    export_columns = (
        {"image": EXPORTED_IMAGE}
        | dict.fromkeys(("text", "source", "topic"), pa.string())
        | dict.fromkeys(("width", "height"), pa.int32())
    )

    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Yield a document with the caption and the image of each unchanged record."""
        from nextscale.jobs.curate.t2i.caption import image_documents

        return image_documents(batch, source)

    def plan_restoring(self, wanted: WantedRecords) -> Sequence[Unit[Any]]:
        """Plan the units, and give each row the caption that a stage after its rejection would have set."""
        from nextscale.jobs.curate.classes import read_classes

        rows, captions = wanted.take_rows(), wanted.settings.captions
        if rows and captions:
            classes = read_classes(wanted.folder)
            rows = [
                row | {"topic": row.get("topic"), "text": _choose_caption(row, classes, captions)}
                for row in rows
            ]
        return wanted.plan_units(rows)

    def build_export_row(self, document: Document, images: Sequence[Row]) -> Row:
        """Return the image with its caption, source, topic and size."""
        (caption,) = (one for one in document.segments if isinstance(one, TextSegment))
        (image,) = (one for one in document.segments if isinstance(one, ImageSegment))
        row: Row = {"image": images[0], "text": caption.text, "source": document.metadata.get("source", "")}
        return row | {"topic": document.metadata.get("topic"), "width": image.width, "height": image.height}


def _choose_caption(row: Row, classes: Mapping[str, str], captions: Captions) -> str:
    """Return the source's caption of an image, whatever its length, or else the fallback, or else ""."""
    own = normalise(row["caption"] or "") or fallback_caption(classes[row["source"]], captions)[0]
    return apply_template((own, None, None), captions)[0] or own or ""


BEHAVIOUR = T2IBehaviour()
