"""Define `Behaviour`, through which shared code runs a family's own code.

Each family has a subclass in its `behaviour.py`, and an instance named `BEHAVIOUR`. These modules import
their stages inside methods, because the stages load Ray, which an export does not need.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar

import pyarrow as pa

from nextscale.infra.families import import_family_module
from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.common.runtime.units import Unit
    from nextscale.jobs.curate.corrections.wanted import WantedRecords
    from nextscale.jobs.curate.originals import ShardRows

Row = dict[str, Any]
Documents = Iterator[tuple[Document, Media]]

ANY_SIZE = 1 << 40
"""The size limit for reading a record again. The measuring stage has already applied the recipe's limit."""

EXPORTED_IMAGE = pa.struct([("bytes", pa.binary()), ("path", pa.string())])
"""The Arrow type of an image in an exported dataset."""


LOSS_MASK = {"loss_mask": pa.list_(pa.int8())}
"""The exported column that says which answers of a dialogue are learnt."""


def build_loss_mask(document: Document) -> list[int]:
    """Return 1 for each learnt answer of a dialogue and 0 for each masked one, or nothing without a mask."""
    mask = [int(one.loss) for one in document.segments if one.kind == "text" and one.is_answer]
    return [] if all(mask) else mask


class Behaviour(ABC):
    """The code that a family supplies. The defaults suit a document with any number of texts and images."""

    export_columns: ClassVar[Mapping[str, pa.DataType]] = {
        "texts": pa.list_(pa.string()),
        "images": pa.list_(EXPORTED_IMAGE),
        "source": pa.string(),
    }
    """The columns of a Parquet export, without the credit columns that all families share."""

    @abstractmethod
    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Read a batch of records from the source again, and yield the document of each unchanged record.

        This restores the records that a correction keeps.

        Args:
            forgotten: the URI of the signatures of the images that were taken down. A family needs it only
                if its documents have images that the measuring stage has not seen.
        """

    def read_contents(self, batch: ShardRows, source: Source) -> Iterator[tuple[Row, str, Sequence[bytes]]]:
        """Yield the measured row, the text and the image files of each record, for scores and safety filters.

        They must cover everything that a later stage could keep. By default, they are those of the record's
        document. The kinds of record that `scores/inputs.py` knows do not need this method.
        """
        rows = {row["source"]: row for row in batch.rows}
        for document, media in self.build_documents(batch, source, None):
            text = "\n".join(one.text for one in document.segments if one.kind == "text")
            files = [media[one.member] for one in document.segments if one.kind == "image"]
            yield rows[document.metadata["source"]], text, files

    def plan_restoring(self, wanted: WantedRecords) -> Sequence[Unit[Any]]:
        """Return the work units that restore the rejected records of a drop that a user has chosen to keep.

        `wanted` provides the catalogue rows of these records. Each unit's payload is a batch for
        `build_documents`. Override this method to fill in columns that a later stage would have set: for
        example, `t2i` gives a caption to an image that was rejected before it was captioned.
        """
        return wanted.plan_units(wanted.take_rows())

    def list_rows(self, batch: ShardRows) -> Sequence[Row]:
        """Return the catalogue rows of the records that a batch restores."""
        return batch.rows

    def build_export_row(self, document: Document, images: Sequence[Row]) -> Row:
        """Convert a document and its exported images, in order, to values of `export_columns`.

        A column that the result lacks gets the document's metadata of that name. By default, `texts` and
        `images` have the layout of OBELICS: each has an item per segment, and one of the two items is null.
        """
        remaining = iter(images)
        texts = [one.text if isinstance(one, TextSegment) else None for one in document.segments]
        return {"texts": texts, "images": [next(remaining) if text is None else None for text in texts]}

    def count_images(self, curation: Mapping[str, Any], max_frames: int) -> int:  # noqa: ARG002
        """Estimate the images per document for `nextscale plan`, if the family's spec gives no number.

        `curation` has each family's section of the recipe, and `max_frames` is the level's limit.
        """
        return max_frames


def load_behaviour(family: str) -> Behaviour:
    """Import and return a family's behaviour."""
    behaviour: Behaviour = import_family_module(family, "behaviour").BEHAVIOUR
    return behaviour
