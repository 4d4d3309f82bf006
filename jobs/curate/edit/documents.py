"""Re-read the images of kept edits from the source, and build their documents."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator

from nextscale.infra.outputs.document import Document
from nextscale.infra.outputs.splits import split_metadata
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.curate.documents import drawing_document
from nextscale.jobs.curate.edit.score import FAMILY
from nextscale.jobs.curate.originals import Row, ShardRows, match
from nextscale.jobs.ingest.sources import EditRecord
from nextscale.jobs.ingest.sources.read import read_edits
from nextscale.jobs.ingest.sources.settings import Source


def read_again(
    part: ShardRows, source: Source, *, skip_changed: bool = False
) -> Iterator[tuple[Row, EditRecord]]:
    """Re-read a unit's edits from the source, and yield each catalogue row with its record, in source order.

    Raises:
        UserError: an edit changed or vanished after it was measured. With `skip_changed`, its row is skipped
            instead; see `match`.
    """
    largest = max(size for row in part.rows for size in row["picture_bytes"])
    records = read_edits(source, part.shard, largest, part.sources)
    return match(part, records, _same, "edit", skip_changed=skip_changed)


def _same(row: Row, record: EditRecord) -> bool:
    pictures = [*record.inputs, record.output or b""]
    found: list[str] = row["sha256"]
    return found == [hashlib.sha256(data).hexdigest() for data in pictures]


def documents(rows: ShardRows, source: Source) -> Iterator[tuple[Document, Media]]:
    """Yield an editing document for each row of a unit, skipping edits whose files changed or vanished."""
    names = ("format", "width", "height", "sha256")  # These columns are lists, with one entry per image.
    for row, record in read_again(rows, source, skip_changed=True):
        assert record.output is not None
        pictures = [
            dict(zip(names, one, strict=True)) for one in zip(*(row[name] for name in names), strict=True)
        ]
        metadata = {name: row[name] for name in ("source", "subset", "task")}
        metadata["truth"] = json.loads(row["truth"]) if row["truth"] else None
        metadata |= {"group": record.group} if record.group else {}
        metadata |= split_metadata(record.split)
        images = (*record.inputs, record.output)
        yield drawing_document(row["sample_id"], FAMILY, pictures, images, row["instruction"], metadata)
