"""The stage t2i/captioned: clean or generate the captions, and write the text-to-image documents.

Captions come from the source, a plug-in or a vision-language model (VLM). The VLM receives the image, after
any crop, and the source's caption, which may name things that cannot be seen. Its answer is validated like
any caption. With `vlm.fill_captions`, it gets only the images without a usable caption.

Each unit re-reads the kept images that the home lacks from the source, and publishes one tar. An image with
a crop from `t2i/typical` is cropped at that point, while its row still describes the original. The catalogue
has one row per input record of the drop, including the records that earlier stages rejected.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.document import REDACTED, Document, ImageSegment, format_id
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import LARGEST_SQUARE, Media
from nextscale.jobs.common.formats.tar_reader import StoredImages, StoredMedia
from nextscale.jobs.common.formats.tar_writer import SharingOutput, get_known_images
from nextscale.jobs.common.runtime.earlier import Earlier
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.common.vlm.answers import Caption
from nextscale.jobs.common.vlm.question import Question, Reply
from nextscale.jobs.common.vlm.settings import TransformersModel, VlmSettings, fills_captions
from nextscale.jobs.common.vlm.transcript import Transcript
from nextscale.jobs.curate.asked_limit import limit_asked, report_not_asked
from nextscale.jobs.curate.captions import Verdict, apply_template, fallback_caption, judge_caption
from nextscale.jobs.curate.catalogue import (
    CHANGED_OUTCOME,
    kept_rows,
    list_changed,
    mark_changed,
    quantiles,
    read_catalogue,
    reject,
    set_column,
    unanswered,
)
from nextscale.jobs.curate.classes import read_classes
from nextscale.jobs.curate.earlier_documents import index_earlier_documents
from nextscale.jobs.curate.originals import (
    UNPADDED_BOX,
    Row,
    ShardRows,
    cut,
    list_unread,
    plan_units,
    read_originals,
    remove_padding,
)
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.curate.redaction.apply import count_addresses, redact
from nextscale.jobs.curate.scores.join import rows_for
from nextscale.jobs.curate.scores.settings import CAPTIONER
from nextscale.jobs.curate.sharing import commit_documents, open_output
from nextscale.jobs.curate.t2i.main_subject.columns import CROP
from nextscale.jobs.curate.t2i.main_subject.crop import crop_original
from nextscale.jobs.curate.t2i.settings import CaptionSettings
from nextscale.jobs.curate.t2i.tar_offsets import document_of, with_offsets
from nextscale.jobs.curate.texts.findings import Findings, add_findings
from nextscale.jobs.curate.texts.shared_texts import ALIKE, SHARED, are_alike, find_shared
from nextscale.jobs.curate.vlm_runner import StageResult, UnitResult, VlmWorker, run_vlm_units
from nextscale.jobs.curate.writing import write
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import read_shards

_TARGET_UNITS, _UNIT_SIZE_STEP = 64, 16
"""The target number of units per drop for a local VLM, and the number that a unit's size is a multiple of."""

_ANSWERS = pa.schema(
    [
        pa.field("source", pa.string(), nullable=False),
        ("text", pa.string()),
        ("reason", pa.string()),
        ("detail", pa.string()),
    ]
)


def run(spec: JobSpec[CaptionSettings], report: Reporter) -> Manifest:
    """Caption the drop's images, and publish them as text-to-image documents.

    Raises:
        UserError: the captioning model is not available.
    """
    output, settings, folder = open_output(spec, report), spec.settings, only_input(spec, "t2i/deduplicated")
    catalogue = kept_rows(read_catalogue(folder))
    rows = catalogue.to_pylist()
    is_altered = settings.blur_faces or {UNPADDED_BOX.name, *CROP} & {*catalogue.column_names}
    earlier = (
        index_earlier_documents(spec.earlier, catalogue, get_known_images(output), CROP)
        if is_altered
        else None
    )
    asked: list[FileEntry] = []
    figures: dict[str, Any] = {}
    verdicts = [judge_caption(row["caption"], row["caption_problem"], settings.captions) for row in rows]
    findings = [Findings(settings.check_texts) for _ in rows]
    by_model: list[int] = []
    verdicts = [_check_caption(*pair, settings) for pair in zip(verdicts, findings, strict=True)]
    if CAPTIONER in spec.inputs:
        by_model = list(range(len(rows)))
        verdicts = [
            (None, row["reason"], row["detail"])
            if row["reason"]
            else judge_caption(row["text"], None, settings.captions)
            for row in rows_for(catalogue, only_input(spec, CAPTIONER)).to_pylist()
        ]
    elif settings.vlm is not None:
        only_fills = settings.captions.by == "source" and fills_captions(settings.vlm)
        wanted = [row for row, (text, *_) in zip(rows, verdicts, strict=True) if not (only_fills and text)]
        wanted, left_out = limit_asked(wanted, settings.captions.max_asked)
        figures |= report_not_asked(
            report, left_out, len(wanted), "images", "curation.t2i.captions.max_asked"
        )
        result = _request_captions(
            spec, report, settings.vlm, plan_units(wanted, read_shards(folder)), earlier
        )
        asked, figures["vlm"] = result.files, result.usage
        answers = {
            row["source"]: (row["text"], row["reason"], row["detail"]) for row in result.rows.to_pylist()
        }
        if settings.vlm.kind != "source" or not settings.check_texts:
            verdicts = [answers.get(row["source"], own) for row, own in zip(rows, verdicts, strict=True)]
            by_model = [number for number, row in enumerate(rows) if row["source"] in answers]
    if settings.check_texts:
        for number in by_model:
            findings[number] = Findings(True)
            # A plug-in may as well look up texts that people wrote.
            is_model = CAPTIONER not in spec.inputs
            verdicts[number] = _check_caption(verdicts[number], findings[number], settings, is_model)
        _doubt_shared_captions(rows, verdicts, findings, by_model)
        catalogue = add_findings(catalogue, findings)
    verdicts, addresses = _finish_captions(rows, verdicts, read_classes(folder), settings)
    figures |= {REDACTED: addresses} if addresses else {}
    texts, reasons, details = ([verdict[part] for verdict in verdicts] for part in range(3))
    own = reject(set_column(catalogue, "text", texts, pa.string()), reasons, details)
    documents = partial(image_documents, source=settings.source, earlier=earlier)
    catalogue, entry, tars = write(
        spec,
        report,
        own,
        folder,
        documents,
        "images",
        with_offsets,
        earlier=earlier,
        output=output,
        describe=None if settings.blur_faces else _describe_uncropped,
        is_reusable=bool(is_altered),
    )
    own = mark_changed(own, list_changed(catalogue))
    kept = kept_rows(own)
    sides = [name for name in ("width", "height", CROP[-1]) if name in kept.column_names]
    lengths = pa.array([len(text) for text in kept["text"].to_pylist()], pa.int64())
    figures |= {
        "units": len(tars),
        "media_bytes": sum(kept["bytes"].to_pylist()),
        LARGEST_SQUARE: pc.max(pc.min_element_wise(*(kept[name] for name in sides))).as_py() or 0,
        "caption_characters": quantiles(lengths),
    }
    return commit_documents(spec, [entry, *asked, *tars], count_rows(own), figures)


def _request_captions(
    spec: JobSpec[CaptionSettings],
    report: Reporter,
    vlm: VlmSettings,
    units: list[Unit[ShardRows]],
    earlier: Earlier[tuple[Document, Media]] | None,
) -> StageResult:
    """Query the VLM for the captions of the units' images."""
    if isinstance(vlm, TransformersModel):
        units = _split_units(units)
    units = [Unit(f"asked-{unit.name}", unit.payload, unit.size) for unit in units]
    unblurred = None if spec.settings.blur_faces else earlier
    arguments = (spec.settings, vlm, spec.cache, spec.inference, unblurred)
    return run_vlm_units(spec, report, units, Describer, arguments, [vlm], "captions")


def _check_caption(
    verdict: Verdict, findings: Findings, settings: CaptionSettings, by_model: bool = False
) -> Verdict:
    """Apply the text checks to a usable caption, and validate the caption again if they change it."""
    if verdict[0] is None or (text := findings.check(verdict[0], by_model)) == verdict[0]:
        return verdict
    return judge_caption(text, None, settings.captions) if text else (None, findings.reason, findings.detail)


def _doubt_shared_captions(
    rows: list[Row], verdicts: list[Verdict], findings: list[Findings], by_model: list[int]
) -> None:
    """Add a doubt to each caption that many images share. Duplicate images have been rejected by now."""
    texts = {n: text for n, (text, *_) in enumerate(verdicts) if text and not rows[n]["truth"]}
    answered = [number for number in by_model if number in texts]
    doubts = dict.fromkeys(find_shared(texts), SHARED)
    if are_alike([texts[number] for number in answered]):
        doubts |= dict.fromkeys(answered, ALIKE)
    for number, doubt in doubts.items():
        findings[number].note(texts[number], doubt=doubt)


def _finish_captions(
    rows: list[Row], verdicts: list[Verdict], classes: Mapping[str, str], settings: CaptionSettings
) -> tuple[list[Verdict], int]:
    """Apply the fallback caption, the template and the redaction, and count the redacted addresses."""
    verdicts = [
        apply_template(
            fallback_caption(classes[row["source"]], settings.captions) if own[1] == "no_caption" else own,
            settings.captions,
        )
        for row, own in zip(rows, verdicts, strict=True)
    ]
    # Redact here and not in `write`, because documents must be reproducible from the catalogue.
    addresses = count_addresses((text for text, *_ in verdicts if text), settings.redact)
    if settings.redact:
        verdicts = [
            judge_caption(redact(one[0], settings.redact), None, settings.captions) if one[0] else one
            for one in verdicts
        ]
    return verdicts, addresses


def _split_units(units: list[Unit[ShardRows]]) -> list[Unit[ShardRows]]:
    """Split the units of a small drop into smaller units, so that a slow local VLM can use all cores."""
    size = _UNIT_SIZE_STEP * math.ceil(sum(unit.size for unit in units) / (_UNIT_SIZE_STEP * _TARGET_UNITS))
    return [
        Unit(f"{unit.name}.{number}", ShardRows(unit.payload.shard, tuple(rows)), len(rows))
        for unit in units
        for number, rows in enumerate(cut(unit.payload.rows, lambda _: 1, size))
    ]


def _is_cropped(row: Row) -> bool:
    return bool(row.get(UNPADDED_BOX.name) or row.get(CROP[-1]))


def _describe_uncropped(row: Row) -> Document | None:
    return None if _is_cropped(row) else document_of(row)


def _read_cropped(
    part: ShardRows, source: Source, earlier: Earlier[tuple[Document, Media]] | None
) -> Iterator[tuple[Row, bytes]]:
    """Yield a unit's rows with their cropped images, which are taken from `earlier` documents if possible."""
    for row, data in read_originals(part, source, skip_changed=True, keep_padding=True):
        if _is_cropped(row) and earlier and (found := earlier.get(row["sample_id"])):
            image = found[0].segments[-1]
            assert isinstance(image, ImageSegment)
            size = {"width": image.width, "height": image.height}
            file = {"format": image.member.rpartition(".")[2], "sha256": image.sha256}
            yield row | size | file, found[1][image.member]
        else:
            yield crop_original(*remove_padding(row, data))


def image_documents(
    part: ShardRows, source: Source, earlier: Earlier[tuple[Document, Media]] | None = None
) -> Iterator[tuple[Document, Media]]:
    """Re-read and crop a unit's images, and yield the document of each that has not changed."""
    for row, image in _read_cropped(part, source, earlier):
        document = document_of(row)
        yield document, {one.member: image for one in document.segments if isinstance(one, ImageSegment)}


class Describer(VlmWorker[ShardRows]):
    """A worker that requests captions from a VLM, and keeps its connection to the model between units."""

    schema = _ANSWERS

    def __init__(
        self,
        output: Output,
        settings: CaptionSettings,
        model: VlmSettings,
        cache: str | None,
        inference: Inference | None = None,
        earlier: Earlier[tuple[Document, Media]] | None = None,
    ) -> None:
        super().__init__(output, model, cache, inference)
        self._settings, self._earlier = settings, earlier

    def process_unit(self, unit: Unit[ShardRows], transcript: Transcript) -> UnitResult:
        """Caption a unit's images, and publish the captions (`data/<unit>.parquet`) and the raw replies."""
        self._test_sight(self._settings.check_texts)
        replies = transcript.ask(self._vlm, self._model, self._questions(unit.payload))
        by_id = {format_id(row["sample_id"]): row for row in unit.payload.rows}
        answers: list[Row] = []
        for reply in replies:
            row = by_id[reply.key]
            text, reason, detail = judge_reply(reply, row, self._settings.captions)
            answers.append({"source": row["source"], "text": text, "reason": reason, "detail": detail})
        changed = list_unread(unit.payload, (answer["source"] for answer in answers))
        answers += [{"source": source} | CHANGED_OUTCOME for source in changed]
        table = pa.Table.from_pylist(answers, schema=_ANSWERS)
        entry = self._output.publish_table(f"data/{unit.name}.parquet", table)
        return UnitResult(table, [entry])

    def _list_images(self, part: ShardRows) -> Iterable[tuple[Row, Sequence[bytes]]]:
        """Return a unit's rows with their cropped images. An image that the home has is not read yet."""
        source = self._settings.source
        if not isinstance(self._output, SharingOutput):
            return ((row, (data,)) for row, data in _read_cropped(part, source, self._earlier))
        found: dict[str, Sequence[bytes]] = {}
        for row in part.rows:
            if not _is_cropped(row):
                if member := self._output.images.find(bytes.fromhex(row["sha256"])):
                    found[row["source"]] = StoredImages([member])
            elif (
                self._earlier
                and (pair := self._earlier.get(row["sample_id"]))
                and isinstance(pair[1], StoredMedia)
            ):
                found[row["source"]] = StoredImages(pair[1].members.values())
        rest = ShardRows(part.shard, tuple(row for row in part.rows if row["source"] not in found))
        found |= {row["source"]: (data,) for row, data in _read_cropped(rest, source, self._earlier)}
        # The order must not depend on which images were stored, because the replies are published in it.
        return [(row, found[row["source"]]) for row in part.rows if row["source"] in found]

    def _questions(self, part: ShardRows) -> Iterator[Question[Caption]]:
        # A caption must not name what the crop removes.
        for row, images in self._list_images(part):
            text, _, _ = judge_caption(row["caption"], row["caption_problem"], self._settings.captions)
            yield Question(
                key=format_id(row["sample_id"]),
                prompt="caption",
                answer=Caption,
                images=images,
                values={"caption": text or ""},
                own=Caption(caption=text) if text else None,
            )


def judge_reply(reply: Reply[Caption], row: Row, limits: Captions) -> Verdict:
    """Validate the caption in a VLM's reply. Return the text, or the reason to reject the image."""
    if reply.answer is not None:
        return judge_caption(reply.answer.caption, None, limits)
    # No model was queried, and the source's own caption is unusable.
    if reply.problem == "no_answer" and not reply.attempts:
        _, reason, detail = judge_caption(row["caption"], row["caption_problem"], limits)
        return None, reason or "vlm_no_answer", detail
    problem = unanswered(reply)
    return None, problem["reason"], problem.get("detail")
