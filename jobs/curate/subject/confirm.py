"""The stage subject/confirmed: name the subject that both images of a pair share, and write the documents.

The answer comes from a vision-language model (VLM) or from the source's own data. A work unit has the pairs
whose references are in one shard, and is written as one tar. The catalogue has one row per pair considered,
including the pairs that `candidates` rejected.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import Manifest, Output, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.infra.words import normalise
from nextscale.jobs.common.formats.tar_index import Member
from nextscale.jobs.common.formats.tar_reader import StoredImages, StoredMedia, read_stored
from nextscale.jobs.common.formats.tar_writer import get_known_images, publish_documents
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.common.vlm.answers import SubjectVerdict
from nextscale.jobs.common.vlm.question import Question, Reply
from nextscale.jobs.common.vlm.settings import SourceText
from nextscale.jobs.common.vlm.transcript import Transcript
from nextscale.jobs.curate.captions import judge_caption
from nextscale.jobs.curate.catalogue import (
    CATALOGUE,
    CHANGED_OUTCOME,
    in_order,
    kept_rows,
    merge,
    read_catalogue,
    rejected_before,
    unanswered,
    with_stage,
)
from nextscale.jobs.curate.faces.blur import blur_documents
from nextscale.jobs.curate.originals import UNIT_BYTES, UNPADDED_BOX, ShardRows, read_originals, select_rows
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.curate.pictures.thresholds import ENCODER, OWN, thresholds_of
from nextscale.jobs.curate.redaction.apply import redact_documents
from nextscale.jobs.curate.sharing import commit_documents
from nextscale.jobs.curate.subject.documents import SIDES, Likeness, instruction, pair_document
from nextscale.jobs.curate.subject.own import Own, SubjectWords, Told, own_verdict
from nextscale.jobs.curate.subject.rules import ADJUSTED
from nextscale.jobs.curate.subject.settings import ConfirmSettings
from nextscale.jobs.curate.subject.show import show_confirmed
from nextscale.jobs.curate.texts.findings import Findings, extend_schema
from nextscale.jobs.curate.vlm_runner import UnitResult, VlmWorker, run_vlm_units
from nextscale.jobs.ingest.sources.shards import Shard, read_shards

Row = dict[str, Any]

_PICTURE = ["sample_id", "source", "shard", "group", "caption", "caption_problem", "truth"]
_PICTURE += ["bytes", "sha256", "format", "width", "height"]

_VERDICT = ["source", "subject", "subject_type", "instruction", "unit", "status", "reason", "detail"]
VERDICTS = pa.schema([(name, pa.string()) for name in _VERDICT])
"""The schema of the per-unit tables of verdicts, which have one row per candidate pair."""


@dataclass(frozen=True)
class PairBatch:
    """The payload of one work unit: its pairs, their images' rows by name, and these images' shards."""

    pairs: tuple[Row, ...]
    pictures: dict[str, Row]
    shards: tuple[Shard, ...]


def run(spec: JobSpec[ConfirmSettings], report: Reporter) -> Manifest:
    """Check whether each candidate pair of the drop shares a subject, and publish the confirmed pairs."""
    output = Output(spec.output)
    folder = only_input(spec, "subject/candidates")
    candidates = kept_rows(read_catalogue(folder))
    pictures = kept_rows(read_catalogue(only_input(spec, "subject/grouped")))
    units = plan_units(candidates.to_pylist(), pictures, read_shards(folder), UNIT_BYTES)
    encoder = read_manifest(folder).metadata.get(ENCODER, OWN)
    # The small encoder that a project trains is too weak to confirm a pair by itself.
    alike_from = math.inf if encoder == OWN else thresholds_of(encoder).subject
    arguments = (spec.settings, spec.cache, alike_from, spec.inference)
    result = run_vlm_units(spec, report, units, ConfirmWorker, arguments, [spec.settings.vlm], "pairs")
    # The verdicts replace the earlier status.
    known = candidates.drop_columns(["status", "reason", "detail"])
    own = in_order(known.join(result.rows, "source").sort_by("source"))
    catalogue = merge([with_stage(own, spec.asset), rejected_before(folder)])
    files = [output.publish_table(CATALOGUE, catalogue), *result.files]
    show_confirmed(output, report, catalogue, only_input(spec, "subject/scored"), pictures)
    kept = kept_rows(own)
    figures = {
        "types": dict(sorted(Counter(kept["subject_type"].to_pylist()).items())),
        "subjects": len(set(kept["subject"].to_pylist())),
        "groups": len(set(kept["group"].to_pylist())),
        "vlm": result.usage,
    }
    return commit_documents(spec, files, count_rows(own), figures)


def plan_units(
    pairs: list[Row], pictures: pa.Table, shards: list[Shard], unit_bytes: int
) -> list[Unit[PairBatch]]:
    """Split pairs into work units by the shard of their reference image.

    The pairs of a group stay together if the size limit allows it.

    Args:
        pairs: rows with the columns `source`, `group`, `reference` and `target`.
        pictures: the catalogue rows of the images, including all images of the pairs.
        shards: the drop's shards.
        unit_bytes: the size limit for the images of a unit. A larger pair gets a unit of its own.
    """
    sources = {row[side] for row in pairs for side in SIDES}
    wanted = pictures.filter(pc.is_in(pictures["source"], pa.array(sorted(sources), pa.string())))
    known = {row["source"]: row for row in select_rows(wanted, _PICTURE)}
    by_name = {shard.name: shard for shard in shards}

    def shard_of(pair: Row) -> str:
        return str(known[pair["reference"]]["shard"])

    units = []
    ordered = sorted(pairs, key=lambda row: (shard_of(row), row["group"], row["source"]))
    for name, members in groupby(ordered, key=shard_of):
        for number, part in enumerate(_cut(members, known, unit_bytes)):
            own = {row[side]: known[row[side]] for row in part for side in SIDES}
            needed = sorted({row["shard"] for row in own.values()})
            payload = PairBatch(tuple(part), own, tuple(by_name[shard] for shard in needed))
            units.append(Unit(f"{name}-{number:03d}" if number else name, payload, len(part)))
    return units


def _cut(pairs: Iterable[Row], known: dict[str, Row], unit_bytes: int) -> Iterator[list[Row]]:
    """Split pairs into consecutive groups whose distinct images total at most `unit_bytes`."""
    part: list[Row] = []
    held: set[str] = set()
    size = 0
    for row in pairs:
        both = {row[side] for side in SIDES}
        if part and size + sum(known[source]["bytes"] for source in both - held) > unit_bytes:
            yield part
            part, held, size = [], set(), 0
        part.append(row)
        size += sum(known[source]["bytes"] for source in both - held)
        held |= both
    yield part


class ConfirmWorker(VlmWorker[PairBatch]):
    """A worker that checks whether image pairs share a subject, keeping its VLM connection between units."""

    schema = VERDICTS

    def __init__(
        self,
        output: Output,
        settings: ConfirmSettings,
        cache: str | None,
        alike_from: float = math.inf,
        inference: Inference | None = None,
    ) -> None:
        """Connect to the VLM, and prepare the keywords that find a shared subject in captions without a VLM.

        `alike_from` is the adjusted similarity at or above which a pair that lacks a caption counts as
        showing the same kind of subject.
        """
        super().__init__(output, settings.vlm, cache, inference)
        self._settings, self._alike_from = settings, alike_from
        self._words = SubjectWords(settings.words)

    def process_unit(self, unit: Unit[PairBatch], transcript: Transcript) -> UnitResult:
        """Judge a unit's pairs, and publish the verdicts and a tar with the confirmed pairs' documents.

        The verdicts are in `data/<unit>.verdicts.parquet`. `data/<unit>.tar` is written only if a pair is
        confirmed.

        Raises:
            UserError: the model is not available.
        """
        part, vlm = unit.payload, self._settings.vlm
        shown, images = self._find_images(part)
        pairs, verdicts, documents = [], list[Row](), []
        for pair in part.pairs:
            if all(pair[side] in images for side in SIDES):
                pairs.append(pair)
            else:
                verdicts.append({"source": pair["source"]} | CHANGED_OUTCOME)
        asked = [self._ask(pair, part, images) for pair in pairs]
        replies = transcript.ask(self._vlm, vlm, (question for question, _ in asked))
        for pair, reply, (_, own) in zip(pairs, replies, asked, strict=True):
            findings, target = Findings(self._settings.check_texts), part.pictures[pair["target"]]
            caption = target["caption"] and findings.check_optional(target["caption"])
            row = judge_pair(pair, target | {"caption": caption}, reply, own)
            if row["status"] == "kept":
                row["instruction"] = findings.check(row["instruction"], purpose="instruction")
                row |= findings.as_row()
            if row["status"] == "kept":
                row["unit"] = unit.name
                own_images = {pair[side]: images[pair[side]] for side in SIDES}
                document, names = pair_document(pair | row, shown, dict.fromkeys(own_images, b""))
                members = dict(zip(names, own_images.values(), strict=True))
                documents.append((document, StoredMedia(members, read_stored)))
            verdicts.append(row)
        table = pa.Table.from_pylist(verdicts, schema=extend_schema(VERDICTS, self._settings.check_texts))
        files = [self._output.publish_table(f"data/{unit.name}.verdicts.parquet", table)]
        if documents:
            final = blur_documents(
                redact_documents(documents, self._settings.redact), self._settings.blur_faces
            )
            files.append(publish_documents(self._output, f"data/{unit.name}.tar", final))
        return UnitResult(table, files)

    def _find_images(self, part: PairBatch) -> tuple[dict[str, Row], dict[str, Member]]:
        """Return the rows and the images of a unit by name. Only the images that the home lacks are read."""
        known, shown = get_known_images(self._output), dict(part.pictures)
        images = {
            name: member
            for name, row in shown.items()
            if not row.get(UNPADDED_BOX.name) and (member := known.find(bytes.fromhex(row["sha256"]), name))
        }
        for shard in part.shards:
            rows = tuple(
                row for name, row in shown.items() if row["shard"] == shard.name and name not in images
            )
            for row, data in read_originals(ShardRows(shard, rows), self._settings.source, skip_changed=True):
                shown[row["source"]], images[row["source"]] = row, Member.holding(row["source"], data)
        return shown, images

    def _ask(
        self, pair: Row, part: PairBatch, images: dict[str, Member]
    ) -> tuple[Question[SubjectVerdict], Own | None]:
        """Build the VLM question that asks whether the two images of a pair share a subject.

        The second result is None if a model will answer. Otherwise it is a verdict derived from the images'
        ground truth, captions or folder names.
        """
        told = []
        for source in (pair[side] for side in SIDES):
            row = part.pictures[source]
            pixels = row["width"] * row["height"]
            data = read_stored(images[source]) if row["truth"] else b""  # Only a scene's pixels are judged.
            told.append(Told(data, pixels, row["caption"], row["truth"], row["group"]))
        is_asked = not isinstance(self._settings.vlm, SourceText)
        look_alike = pair.get(ADJUSTED if ADJUSTED in pair else "similarity", -1.0) >= self._alike_from
        own = None if is_asked else own_verdict(told[0], told[1], self._words, look_alike)
        question = Question(
            format_id(pair["sample_id"]),
            "subject_match",
            SubjectVerdict,
            images=StoredImages(images[pair[side]] for side in SIDES),
            own=own.verdict if own else None,
            max_pixels=max(one.pixels for one in told),
        )
        return question, own


def judge_pair(pair: Row, target: Row, reply: Reply[SubjectVerdict], own: Own | None) -> Row:
    """Convert the reply about a pair to its row in `VERDICTS`: a rejection, or a subject and an instruction.

    Args:
        pair: the pair's row, with `source` and `sample_id`.
        target: the row of the target image. Its caption goes into the instruction if it is usable.
        reply: the reply to the question about the pair.
        own: the verdict from the source's data that served as the answer, if no model was queried.
    """
    row: Row = {"source": pair["source"], "status": "rejected"}
    answer = reply.answer
    if answer is None:
        return row | unanswered(reply)
    if own is not None and own.reason is not None:
        return row | {"reason": own.reason, "detail": own.detail}
    if not answer.shared or answer.kind == "none":
        return row | {"reason": "no_shared_subject"}
    if not normalise(answer.subject):
        return row | {"reason": "subject_unnamed", "detail": f"of type {answer.kind}"}
    caption, _, _ = judge_caption(target["caption"], target["caption_problem"], Captions())
    likeness: Likeness = "same" if own is None or own.same else "alike"
    if answer.kind == "style":
        likeness = "style"
    return row | {
        "status": "kept",
        "subject": normalise(answer.subject),
        "subject_type": answer.kind,
        "instruction": instruction(answer.subject, likeness, caption, pair["sample_id"]),
    }
