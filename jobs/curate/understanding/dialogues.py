"""The stage understanding/dialogues: filter and deduplicate a source's dialogues, and write the documents.

The user's turns and the images are context. Only the assistant's turns are supervised.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial

import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.document import SYSTEM_PROMPT, Document, ImageSegment, Segment, TextSegment
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.outputs.splits import split_metadata
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.curate.catalogue import (
    kept_rows,
    list_changed,
    mark_changed,
    read_catalogue,
    reject_with_copies,
)
from nextscale.jobs.curate.documents import picture_segment
from nextscale.jobs.curate.originals import ShardRows, match
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.scores.join import with_scores
from nextscale.jobs.curate.scores.settings import Bounds
from nextscale.jobs.curate.sharing import commit_documents
from nextscale.jobs.curate.texts.findings import Findings
from nextscale.jobs.curate.understanding import FAMILY
from nextscale.jobs.curate.understanding.check import check_turns, record_id
from nextscale.jobs.curate.understanding.rules import RULES
from nextscale.jobs.curate.understanding.settings import Dialogues, DialoguesSettings
from nextscale.jobs.curate.understanding.show import show_dialogues
from nextscale.jobs.curate.writing import write
from nextscale.jobs.ingest.sources import IMAGE_MARK, DialogueRecord
from nextscale.jobs.ingest.sources.read import read_dialogues
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.model.prompts.placeholders import join_parts, split_at_placeholders


def run(spec: JobSpec[DialoguesSettings], report: Reporter) -> Manifest:
    """Filter and deduplicate the drop's dialogues, and publish the kept dialogues as documents."""
    folder = only_input(spec, "understanding/checked")
    checked = with_scores(kept_rows(read_catalogue(folder)), spec)
    own = decide(checked, spec.settings.dialogues, spec.settings.scores)
    documents = partial(
        dialogue_documents,
        source=spec.settings.source,
        max_bytes=spec.settings.dialogues.max_bytes,
        check_texts=spec.settings.check_texts,
    )
    catalogue, entry, tars = write(
        spec, report, own, folder, documents, "dialogues", redact=spec.settings.redact
    )
    own = mark_changed(own, list_changed(catalogue))
    show_dialogues(Output(spec.output), report, catalogue, [tar.path for tar in tars])
    return commit_documents(spec, [entry, *tars], count_rows(own), {"units": len(tars)})


def decide(rows: pa.Table, limits: Dialogues, bounds: Mapping[str, Bounds] = {}) -> pa.Table:
    """Reject dialogues that break a rule or are exact duplicates, by setting status, reason and detail.

    The rows must be sorted by source.
    """
    return reject_with_copies(rows, *judge(rows, RULES, limits, bounds))


def dialogue_documents(
    part: ShardRows, source: Source, max_bytes: int, *, check_texts: bool = False
) -> Iterator[tuple[Document, Media]]:
    """Re-read a unit's dialogues, and yield the document of each that has not changed."""
    records = read_dialogues(source, part.shard, max_bytes, part.sources)
    same = match(
        part,
        records,
        lambda row, record: record_id(record) == row["sample_id"],
        "dialogue",
        skip_changed=True,
    )
    for row, record in same:
        id_ = row["sample_id"]
        pictures = [picture_segment(id_, n, picture, loss=False) for n, picture in enumerate(row["pictures"])]
        document = Document(
            sample_id=id_,
            family=FAMILY,
            segments=tuple(_segments(check_turns(record, Findings(check_texts)), pictures)),
            metadata={"source": record.source, "subset": row["subset"], "task": "dialogue"}
            | ({SYSTEM_PROMPT: True} if record.turns[0].role == "system" else {})
            | split_metadata(record.split),
        )
        yield document, dict(zip((one.member for one in pictures), record.images, strict=True))


def _segments(record: DialogueRecord, pictures: list[ImageSegment]) -> Iterator[Segment]:
    """Yield a dialogue's segments, with an image at each `<image>` placeholder.

    Without placeholders, all images start the first question.
    """
    left = iter(pictures)
    has_marks = any(IMAGE_MARK in turn.text for turn in record.turns)
    for turn in record.turns:
        if turn.role != "user":
            yield turn.to_segment()
            continue
        parts: list[str | ImageSegment] = join_parts(
            split_at_placeholders(turn.text, left) if has_marks else [*left, turn.text]
        )
        for part in parts:
            yield TextSegment(text=part, loss=False) if isinstance(part, str) else part
