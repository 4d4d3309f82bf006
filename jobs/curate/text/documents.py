"""Re-read the chosen texts of a shard, and write them as documents.

The workers of text/mixed import only this module, and not the stage's charts.
"""

from __future__ import annotations

from collections.abc import Iterator

from nextscale.infra.outputs.catalogue import SOURCE_CHANGED, Counts
from nextscale.infra.outputs.document import Document
from nextscale.infra.outputs.manifest import FileEntry, Output, Receipt
from nextscale.infra.outputs.splits import split_metadata
from nextscale.jobs.common.formats.tar_writer import publish_documents
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.originals import UNIT_BYTES, ShardRows, cut, list_unread, match
from nextscale.jobs.curate.redaction.apply import redact_documents
from nextscale.jobs.curate.text.score import FAMILY, is_same_text
from nextscale.jobs.curate.text.settings import TextMixSettings
from nextscale.jobs.ingest.sources import ChatRecord, Turn
from nextscale.jobs.ingest.sources.read import read_texts
from nextscale.jobs.ingest.sources.settings import Source


def write_unit(unit: Unit[ShardRows], output: Output, settings: TextMixSettings) -> Receipt:
    """Re-read one shard's chosen texts, and publish them as documents in tars of bounded size."""
    entries: list[FileEntry] = []
    written: list[str] = []
    for part in cut(
        text_documents(unit.payload, settings.source, settings.max_bytes), lambda one: one[1], UNIT_BYTES
    ):
        name = f"data/{unit.name}-{len(entries):03d}.tar"
        documents = redact_documents(((document, {}) for document, _ in part), settings.redact)
        entries.append(publish_documents(output, name, documents))
        written += [document.metadata["source"] for document, _ in part]
        part.clear()  # Keep only one tar's texts in memory.
    changed = list_unread(unit.payload, written)
    counts = Counts(total=unit.size, kept=len(written), errored=len(changed))
    metadata = {SOURCE_CHANGED: changed} if changed else {}
    return Receipt(unit=unit.name, files=tuple(entries), counts=counts, metadata=metadata)


def text_documents(part: ShardRows, source: Source, max_bytes: int) -> Iterator[tuple[Document, int]]:
    """Yield a document for each chosen text of a shard, together with the text's length in bytes."""
    records = read_texts(source, part.shard, max_bytes, part.sources)
    for row, record in match(part, records, is_same_text, "text", skip_changed=True):
        assert record.text is not None
        turns = record.turns if isinstance(record, ChatRecord) else (Turn("assistant", record.text),)
        document = Document(
            sample_id=row["sample_id"],
            family=FAMILY,
            segments=tuple(turn.to_segment() for turn in turns),
            metadata={"source": row["source"], "subset": row["subset"]} | split_metadata(record.split),
        )
        yield document, len(record.text.encode())
