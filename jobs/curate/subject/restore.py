"""Build the documents of the subject pairs that a correction keeps against a filter."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from nextscale.infra.outputs.document import Document
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.captions import judge_caption
from nextscale.jobs.curate.corrections.wanted import WantedRecords, select_rows
from nextscale.jobs.curate.originals import UNIT_BYTES, Row, ShardRows, read_originals
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.curate.subject import confirm
from nextscale.jobs.curate.subject.documents import instruction, pair_document
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import read_shards


def plan_pairs(wanted: WantedRecords) -> Sequence[Unit[confirm.PairBatch]]:
    """Return the work units for the wanted pairs in which neither image is forgotten or blocked."""
    pairs = [row for row in wanted.latest.values() if row["sample_id"] in wanted.ids]
    refused = {row["source"] for row in select_rows(wanted.measured, wanted.forgotten)} | wanted.blocked
    pairs = [row for row in pairs if refused.isdisjoint((row["reference"], row["target"]))]
    return confirm.plan_units(pairs, wanted.measured, read_shards(wanted.folder), UNIT_BYTES)


def build_pairs(batch: confirm.PairBatch, source: Source) -> Iterator[tuple[Document, Media]]:
    """Read the images of a batch again, and yield the document of each pair that is unchanged."""
    shown, images = dict[str, Row](), dict[str, bytes]()
    for shard in batch.shards:
        rows = tuple(row for row in batch.pictures.values() if row["shard"] == shard.name)
        for row, image in read_originals(ShardRows(shard, rows), source, skip_changed=True):
            shown[row["source"]], images[row["source"]] = row, image
    for pair in batch.pairs:
        if pair["reference"] in images and pair["target"] in images:
            target = shown[pair["target"]]
            caption, _, _ = judge_caption(target["caption"], target["caption_problem"], Captions())
            text = instruction("subject", "same", caption, pair["sample_id"])
            yield pair_document(pair | {"subject": "subject", "instruction": text}, shown, images)
