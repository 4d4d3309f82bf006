"""The stage understanding/written: turn curated images into question-and-answer documents.

Every image of the drop gets at most one task: a question about the text in it, a rewritten caption, a
knowledge question, or its text-to-image document inverted (by default, a tenth of the images).
"""

from __future__ import annotations

from collections import Counter
from typing import Any

import pyarrow as pa

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import BASE_FIELDS, count_rows
from nextscale.infra.outputs.document import (
    Document,
    ImageSegment,
    Segment,
    TextSegment,
    format_id,
    sample_id,
)
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.outputs.splits import SPLIT, split_metadata
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.asked import Asker, Plan, Row, ask_about_pictures
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue
from nextscale.jobs.curate.sharing import commit_documents
from nextscale.jobs.curate.texts.findings import Findings
from nextscale.jobs.curate.understanding import FAMILY
from nextscale.jobs.curate.understanding.read import FoundText
from nextscale.jobs.curate.understanding.settings import WriteSettings
from nextscale.jobs.curate.understanding.show import show_written
from nextscale.jobs.curate.understanding.tasks import choose_task, question_of, turns_of


def run(spec: JobSpec[WriteSettings], report: Reporter) -> Manifest:
    """Assign tasks to the drop's images, get the answers from a VLM, and publish the documents."""
    read = only_input(spec, "understanding/read") if spec.settings.text_rich else None
    catalogue, files, asked = ask_about_pictures(spec, report, Writer, spec.settings, spec.seed, read)
    tars = [file.path for file in files if file.path.endswith(".tar")]
    show_written(Output(spec.output), report, catalogue, tars)
    tasks = dict(sorted(Counter(kept_rows(catalogue)["task"].to_pylist()).items()))
    return commit_documents(spec, files, count_rows(catalogue), {"tasks": tasks, "vlm": asked})


class Writer(Asker):
    """A worker that assigns each image an understanding task, and writes its question and answer."""

    family = FAMILY
    inspects_images = False
    schema = pa.schema(
        [
            *BASE_FIELDS,
            ("unit", pa.string()),
            ("task", pa.string()),
            ("question", pa.string()),
            ("answer", pa.string()),
            ("parent", pa.uint64()),  # the sample id of the text-to-image document
        ]
    )

    def __init__(
        self,
        output: Output,
        captioned: str,
        vlm: VlmSettings,
        cache: str | None,
        settings: WriteSettings,
        seed: int,
        read: str | None,
        inference: Inference | None = None,
    ) -> None:
        super().__init__(output, captioned, vlm, cache, inference)
        self._settings, self._seed, self._redact = settings, seed, settings.redact
        self._checks_texts = settings.check_texts
        columns = ["sample_id", "found_text", "characters", "confidence", "area"]
        rows = read_catalogue(read).select(columns).to_pylist() if read else []
        self._found = {
            row["sample_id"]: FoundText(row["found_text"], row["confidence"], row["area"])
            for row in rows
            if row["characters"]
        }

    def plan(self, parent: Document, image: bytes) -> Plan | None:
        """Choose an image's task and return the plan with its VLM question, or None if it gets no task."""
        found = self._found.get(parent.sample_id)
        task = choose_task(parent.sample_id, found, self._settings, self._seed)
        return Plan(question_of(parent, task, image, found), {"task": task}) if task else None

    def texts(self, parent: Document, answer: Any, /) -> Row:
        """Convert the VLM's answer to the catalogue columns `question` and `answer`."""
        question, answer = turns_of(parent, answer, self._seed)
        return {"question": question, "answer": answer}

    def check_texts(self, row: Row, findings: Findings, by_model: bool) -> Row:
        """Return the cleaned question and answer. The caption of an `inverted` is checked already."""
        if row["task"] == "inverted":
            return {}
        question = findings.check(row["question"], by_model, "instruction")
        if row["task"] == "rewritten":
            return {"question": question, "answer": findings.check(row["answer"], by_model)}
        # The text that OCR has read in an image may be anything.
        answer = findings.check(row["answer"], by_model and row["task"] != "text_rich", "reply")
        return {"question": question, "answer": answer}

    def document(self, parent: Document, media: Media, row: Row) -> tuple[Document, Media]:
        """Build the document from the image, any question, and the answer. Only the answer has a loss."""
        (image,) = (part for part in parent.segments if isinstance(part, ImageSegment))
        parts = [FAMILY.encode(), row["task"].encode(), row["question"].encode(), row["answer"].encode()]
        id_ = sample_id(FAMILY, [*parts, image.sha256.encode()])
        member = f"{format_id(id_)}.0.{image.member.rpartition('.')[2]}"
        segments: list[Segment] = [image.model_copy(update={"member": member, "loss": False})]
        segments += [TextSegment(text=row["question"], loss=False)] if row["question"] else []
        metadata = {
            "source": row["source"],
            "task": row["task"],
            "topic": parent.metadata.get("topic"),
            "aesthetic": parent.metadata.get("aesthetic"),
            "parents": [format_id(parent.sample_id)],
            **split_metadata(parent.metadata.get(SPLIT)),
        }
        document = Document(
            sample_id=id_,
            family=FAMILY,
            segments=(*segments, TextSegment(text=row["answer"])),
            metadata=metadata,
        )
        return document, {member: media[image.member]}
