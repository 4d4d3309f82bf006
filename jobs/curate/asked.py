"""Documents made from curated pictures by asking a model about them, tar by tar.

What families have in common: each subclasses `Asker`, and its job calls `ask_about_pictures`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from typing import Any, ClassVar

import pyarrow as pa

from nextscale.infra.catalogue import count_rows
from nextscale.infra.document import Document, Family, format_id, sample_id
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.manifest import FileEntry, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import CATALOGUE, read_parts, unanswered
from nextscale.jobs.curate.originals import tar_units
from nextscale.jobs.curate.redaction.apply import redacted
from nextscale.jobs.curate.redaction.settings import Redaction
from nextscale.jobs.formats.curated_tars import Media, iter_unit, tar_bytes
from nextscale.jobs.runtime.units import Unit, run_units
from nextscale.jobs.vlm.open import open_vlm
from nextscale.jobs.vlm.question import Question
from nextscale.jobs.vlm.settings import VlmSettings
from nextscale.jobs.vlm.transcript import Transcript
from nextscale.jobs.vlm.usage import merge_usage
from nextscale.jobs.vlm.worker_count import within_memory

Row = dict[str, Any]


@dataclass(frozen=True)
class Plan:
    """What to make of a picture."""

    question: Question[Any] | None
    """None if the document needs no answer."""
    row: Row = field(default_factory=dict)
    """Columns of the picture's row that are known before the answer."""


class Asker(ABC):
    """A worker that keeps its connection to the model between tars."""

    family: ClassVar[Family]
    schema: ClassVar[pa.Schema]
    """Columns of a row: those of every catalogue, `unit`, `parent` (a curated picture), and the family's."""
    _redact: Redaction | None = None

    def __init__(self, output: Output, captioned: str, vlm: VlmSettings, cache: str | None) -> None:
        self._output, self._captioned, self._model = output, captioned, vlm
        self._vlm = open_vlm(vlm, cache)

    @abstractmethod
    def plan(self, parent: Document, image: bytes) -> Plan | None:
        """What to make of a picture; None if it is not chosen."""

    @abstractmethod
    def texts(self, parent: Document, answer: Any, /) -> Row:
        """The columns with the document's texts, and status, reason and detail if these are rejected."""

    @abstractmethod
    def document(self, parent: Document, media: Media, row: Row) -> tuple[Document, Media]:
        """The document of a kept row."""

    def __call__(self, unit: Unit[str]) -> Receipt:
        """Publish the documents and the rows of one tar."""
        pictures = []
        for parent, media in iter_unit(self._captioned, unit.payload):
            plan = self.plan(parent, next(iter(media.values())))
            pictures.append((parent, media if plan else {}, plan))
        questions = (plan.question for *_, plan in pictures if plan and plan.question)
        transcript = Transcript(self._output, unit.name)
        replies = {reply.key: reply for reply in transcript.ask(self._vlm, self._model, questions)}
        documents: list[tuple[Document, Media]] = []
        rows: list[Row] = []
        for parent, media, plan in pictures:
            source = parent.metadata["source"]
            row: Row = {"source": source, "unit": unit.name, "parent": parent.sample_id, "status": "kept"}
            row["sample_id"] = sample_id(self.family, [b"", source.encode()])
            reply = replies.get(format_id(parent.sample_id))
            if plan is None:
                row |= {"status": "rejected", "reason": "not_chosen"}
            elif reply is not None and reply.answer is None:
                row |= plan.row | unanswered(reply)
                if reply.problem == "no_answer":
                    row["reason"] = "no_answer"
            else:
                row |= plan.row | self.texts(parent, reply.answer if reply else None)
                if row["status"] == "kept":
                    documents.append(self.document(parent, media, row))
                    row["sample_id"] = documents[-1][0].sample_id
            rows.append(row)
        table = pa.Table.from_pylist(rows, schema=self.schema)
        data = tar_bytes(redacted(documents, self._redact))
        entries = (
            self._output.publish(f"data/{unit.name}.tar", data, len(documents)),
            self._output.publish_table(f"data/{unit.name}.rows.parquet", table),
            *transcript.publish(),
        )
        spent = transcript.usage
        return Receipt(unit=unit.name, files=entries, counts=count_rows(table), metadata={"vlm": spent})


def ask_about_pictures(
    spec: JobSpec[Any], report: Reporter, asker: type[Asker], *arguments: Any
) -> tuple[pa.Table, list[FileEntry], dict[str, Any]]:
    """Ask about the curated pictures of the drop and publish the documents.

    Args:
        spec: of a job with the input `t2i/captioned`, whose settings have `vlm`.
        report: receives the progress.
        asker: the family's worker.
        arguments: for its constructor, after those of `Asker`.

    Returns:
        The catalogue with a row per picture; its file, and those of every tar; and the usage of the model.
    """
    output, captioned = Output(spec.output), only_input(spec, "t2i/captioned")
    receipts = run_units(
        output,
        tar_units(captioned),
        asker,
        report,
        within_memory(spec.resources, spec.settings.vlm),
        arguments=(output, captioned, spec.settings.vlm, spec.cache, *arguments),
        noun="images",
    )
    files = [file for receipt in receipts for file in receipt.files]
    catalogue = read_parts(spec.output, files, asker.schema)
    entry = output.publish_table(CATALOGUE, catalogue)
    return catalogue, [entry, *files], merge_usage(receipt.metadata["vlm"] for receipt in receipts)
