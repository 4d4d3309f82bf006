"""The stage thinking/written: give curated images an indirect instruction and reasoning that resolves it.

A vision-language model (VLM) writes both texts. Without a VLM, only images of the synthetic shapes dataset
get them, as riddles made from the ground truth.
"""

from __future__ import annotations

from typing import Any

import pyarrow as pa

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import BASE_FIELDS, count_rows
from nextscale.infra.outputs.document import Document, ImageSegment, format_id
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.outputs.splits import SPLIT, split_metadata
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.vlm.answers import Thought
from nextscale.jobs.common.vlm.question import Question
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.asked import Asker, Plan, Row, ask_about_pictures
from nextscale.jobs.curate.catalogue import with_stage
from nextscale.jobs.curate.documents import caption_of
from nextscale.jobs.curate.oracle import oracle
from nextscale.jobs.curate.quotas import fraction
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.sharing import commit_documents
from nextscale.jobs.curate.texts.findings import Findings
from nextscale.jobs.curate.thinking import FAMILY
from nextscale.jobs.curate.thinking.documents import triplet_document
from nextscale.jobs.curate.thinking.rules import TEXT_RULES
from nextscale.jobs.curate.thinking.settings import WriteSettings
from nextscale.jobs.curate.thinking.show import show_thinking


def run(spec: JobSpec[WriteSettings], report: Reporter) -> Manifest:
    """Have a VLM write an instruction and reasoning for a sample of images, and publish the documents."""
    catalogue, files, asked = ask_about_pictures(spec, report, Writer, spec.settings, spec.seed)
    show_thinking(Output(spec.output), report, with_stage(catalogue, "written"), ("written",), files)
    return commit_documents(spec, files, count_rows(catalogue), {"vlm": asked})


class Writer(Asker):
    """A worker that asks a VLM to write an instruction and the reasoning for each chosen image."""

    family = FAMILY
    inspects_images = False
    schema = pa.schema(
        [
            *BASE_FIELDS,
            ("unit", pa.string()),
            ("instruction", pa.string()),
            ("reasoning", pa.string()),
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
        inference: Inference | None = None,
    ) -> None:
        super().__init__(output, captioned, vlm, cache, inference)
        self._settings, self._seed, self._redact = settings, seed, settings.redact
        self._checks_texts = settings.check_texts

    def plan(self, parent: Document, image: bytes) -> Plan | None:
        """Plan the VLM request for an image's instruction and reasoning, or return None to skip the image.

        A hash of the image's id selects the fraction `share` of all images.
        """
        id_, truth = parent.sample_id, parent.metadata.get("truth")
        if fraction(self._seed, FAMILY, id_) >= self._settings.share:
            return None
        own = None
        if truth:
            instruction, reasoning = oracle().riddle(truth, self._seed, id_)
            own = Thought(instruction=instruction, reasoning=reasoning)
        values = {"caption": caption_of(parent)}
        return Plan(Question(format_id(id_), "thinking", Thought, images=(image,), values=values, own=own))

    def texts(self, _parent: Document, answer: Thought, /) -> Row:
        """Convert the VLM's instruction and reasoning to catalogue columns, and apply the text filters."""
        row: Row = answer.model_dump()
        (reason,), (detail,) = judge(pa.Table.from_pylist([row]), TEXT_RULES, self._settings.filters)
        return row | ({"status": "rejected", "reason": reason, "detail": detail} if reason else {})

    def check_texts(self, row: Row, findings: Findings, by_model: bool) -> Row:
        """Return the cleaned instruction and reasoning."""
        return {
            "instruction": findings.check(row["instruction"], by_model, "instruction"),
            "reasoning": findings.check(row["reasoning"], by_model, "reply"),
        }

    def document(self, parent: Document, media: Media, row: Row) -> tuple[Document, Media]:
        """Build the chain-of-thought document from the row's texts and the parent document's image."""
        (image,) = (part for part in parent.segments if isinstance(part, ImageSegment))
        picture = image.model_dump() | {"format": image.member.rpartition(".")[2]}
        metadata: dict[str, Any] = {
            "topic": parent.metadata.get("topic"),
            "aesthetic": parent.metadata.get("aesthetic"),
            "parents": [format_id(parent.sample_id)],
            **split_metadata(parent.metadata.get(SPLIT)),
        }
        return triplet_document(row | picture, media[image.member], metadata)
