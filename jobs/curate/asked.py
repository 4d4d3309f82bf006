"""Build documents by asking a vision-language model (VLM) about curated images, one tar at a time.

A family that makes its documents this way subclasses `Asker`, and its job calls `ask_about_pictures`.
"""

from __future__ import annotations

from abc import abstractmethod
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar

import pyarrow as pa

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.document import Document, Family, format_id, sample_id
from nextscale.infra.outputs.manifest import FileEntry, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.formats.tar_reader import CuratedTar, StoredImages
from nextscale.jobs.common.formats.tar_writer import get_known_images, publish_documents
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.common.vlm.question import Question
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.common.vlm.transcript import Transcript
from nextscale.jobs.curate.catalogue import CATALOGUE, unanswered
from nextscale.jobs.curate.originals import tar_units
from nextscale.jobs.curate.redaction.apply import redact_documents
from nextscale.jobs.curate.redaction.settings import Redaction
from nextscale.jobs.curate.texts.findings import Findings, extend_schema
from nextscale.jobs.curate.vlm_runner import UnitResult, VlmWorker, run_vlm_units

Row = dict[str, Any]


@dataclass(frozen=True)
class Plan:
    """The plan for turning one curated image into a document: the question to ask, and the known columns."""

    question: Question[Any] | None
    """The question for the VLM, or None if the document can be built without an answer."""
    row: Row = field(default_factory=dict)
    """The columns of the image's catalogue row that are known before the VLM answers."""


class Asker(VlmWorker[str]):
    """The base class of workers that query a VLM about each image of a tar and write the resulting documents.

    A worker keeps its connection to the model from one tar to the next.
    """

    family: ClassVar[Family]
    schema: ClassVar[pa.Schema]
    """The schema of the catalogue that this worker writes.

    It has the columns of every catalogue, `unit`, `parent` (the curated image's id), and any columns that are
    specific to the family.
    """
    inspects_images: ClassVar[bool] = True
    """Whether `plan` or `document` looks at an image's bytes, instead of only passing them on.

    If not, both get empty bytes for a shared image, which is read only if the VLM has no cached answer.
    """
    _redact: Redaction | None = None
    _checks_texts = False

    def __init__(
        self,
        output: Output,
        captioned: str,
        vlm: VlmSettings,
        cache: str | None,
        inference: Inference | None = None,
    ) -> None:
        super().__init__(output, vlm, cache, inference)
        self._captioned = captioned

    @abstractmethod
    def plan(self, parent: Document, image: bytes) -> Plan | None:
        """Decide what to ask the VLM about a curated image, and which catalogue columns are already known.

        Return both as a `Plan`, or return None to make no document from this image.
        """

    @abstractmethod
    def texts(self, parent: Document, answer: Any, /) -> Row:
        """Convert the VLM's answer to the catalogue columns that hold the document's texts.

        If the texts are unusable, the result also sets `status`, `reason` and `detail`.
        """

    def check_texts(self, _row: Row, _findings: Findings, _by_model: bool, /) -> Row:
        """Return the columns of a row's texts as the given `Findings` cleans them. By default, none."""
        return {}

    @abstractmethod
    def document(self, parent: Document, media: Media, row: Row) -> tuple[Document, Media]:
        """Build the document and its image files from a kept catalogue row and the curated image."""

    def process_unit(self, unit: Unit[str], transcript: Transcript) -> UnitResult:
        """Query the VLM about the images of one tar, and publish the documents and their catalogue rows."""
        known = get_known_images(self._output)
        pictures = [self._plan_image(*pair) for pair in CuratedTar(self._captioned, unit.payload)]
        questions = (plan.question for *_, plan in pictures if plan and plan.question)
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
                if row["status"] == "kept" and self._checks_texts:
                    findings, by_model = Findings(True), bool(reply) and self._model.kind != "source"
                    cleaned = self.check_texts(row, findings, by_model)
                    row |= ({} if findings.reason else cleaned) | findings.as_row()
                if row["status"] == "kept":
                    document, files = self.document(parent, media, row)
                    documents.append((document, known.find_media(document) or files))
                    row["sample_id"] = document.sample_id
            rows.append(row)
        table = pa.Table.from_pylist(rows, schema=extend_schema(self.schema, self._checks_texts))
        entries = (
            publish_documents(
                self._output, f"data/{unit.name}.tar", redact_documents(documents, self._redact)
            ),
            self._output.publish_table(f"data/{unit.name}.rows.parquet", table),
        )
        return UnitResult(table, entries)

    def _plan_image(self, parent: Document, media: Media) -> tuple[Document, Media, Plan | None]:
        shared = None if self.inspects_images else get_known_images(self._output).find_media(parent)
        files = dict.fromkeys(shared, b"") if shared else dict(media)
        plan = self.plan(parent, next(iter(files.values())))
        if shared and plan and plan.question:
            plan = Plan(replace(plan.question, images=StoredImages(shared.members.values())), plan.row)
        return parent, files if plan else {}, plan


def ask_about_pictures(
    spec: JobSpec[Any], report: Reporter, asker: type[Asker], *arguments: Any
) -> tuple[pa.Table, list[FileEntry], dict[str, Any]]:
    """Query a VLM about the drop's curated images, and publish the resulting documents and catalogue.

    Args:
        spec: the job's specification. The job must have the input `t2i/captioned` and the setting `vlm`.
        report: the receiver of progress updates.
        asker: the family's worker class.
        arguments: further arguments for the worker's constructor, between `cache` and `inference`.

    Returns:
        The catalogue, which has one row per image; the entries of all published files, starting with the
        catalogue's; and the VLM's usage statistics.
    """
    captioned, vlm = only_input(spec, "t2i/captioned"), spec.settings.vlm
    arguments = (captioned, vlm, spec.cache, *arguments, spec.inference)
    result = run_vlm_units(spec, report, tar_units(captioned), asker, arguments, [vlm], "images")
    entry = Output(spec.output).publish_table(CATALOGUE, result.rows)
    return result.rows, [entry, *result.files], result.usage
