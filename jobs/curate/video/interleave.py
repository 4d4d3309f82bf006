"""The stage video/interleaved: read each clip's chosen frames, describe the changes, and write documents.

A work unit has some or all clips of a shard, and is written as one tar. The catalogue has one row per clip of
the drop, including the clips that earlier stages rejected.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from itertools import chain, compress
from typing import Any

import pyarrow as pa

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.document import Document, ImageSegment
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.outputs.splits import SPLIT
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.known_images import KnownImages
from nextscale.jobs.common.formats.tar_reader import Media
from nextscale.jobs.common.formats.tar_writer import publish_documents
from nextscale.jobs.common.runtime.earlier import Earlier
from nextscale.jobs.common.runtime.unit_progress import count_reused
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.common.vlm.open import SourceVlm
from nextscale.jobs.common.vlm.question import Reply
from nextscale.jobs.common.vlm.transcript import Transcript
from nextscale.jobs.curate.asked_limit import limit_asked, report_not_asked
from nextscale.jobs.curate.catalogue import (
    CATALOGUE,
    CHANGED_OUTCOME,
    in_order,
    kept_rows,
    merge,
    read_catalogue,
    rejected_before,
    set_column,
    unanswered,
    with_stage,
)
from nextscale.jobs.curate.earlier_documents import index_earlier_documents
from nextscale.jobs.curate.faces.blur import blur_documents
from nextscale.jobs.curate.originals import Row, ShardRows, list_unread, plan_units
from nextscale.jobs.curate.redaction.apply import redact_documents
from nextscale.jobs.curate.sharing import commit_documents
from nextscale.jobs.curate.texts.findings import Findings, extend_schema
from nextscale.jobs.curate.texts.shared_texts import doubt_shared_captions
from nextscale.jobs.curate.video.clips import open_video
from nextscale.jobs.curate.video.documents import Still, drop_useless_texts, interleave, questions
from nextscale.jobs.curate.video.originals import CROP, FRAME_SIZE, UNAVAILABLE, read_again, rows_of
from nextscale.jobs.curate.video.settings import InterleaveSettings
from nextscale.jobs.curate.video.show import show_documents
from nextscale.jobs.curate.vlm_runner import UnitResult, VlmWorker, run_vlm_units
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.jobs.ingest.sources.settings import VideoTableSource, part_of
from nextscale.jobs.ingest.sources.shards import read_shards

OUTCOMES = pa.schema([(name, pa.string()) for name in ("source", "status", "reason", "detail", "unit")])
"""The schema of the per-unit tables of outcomes, one row per clip. `unit` names the tar with the document."""

USELESS_TEXTS = "useless_texts"
"""The key in a receipt and in the manifest that counts the transition texts that were left out."""

_CLIP = ["sample_id", "source", "shard", "bytes", "sha256", "width", "height"]
_CLIP += ["caption", "caption_problem", "truth", "frames"]

_FRAME_COLUMNS = ("source", "sha256", "frames", "width", "height", CROP, FRAME_SIZE)
"""The columns that determine a clip's frames. Other columns, such as ranks, depend on the whole drop."""


def run(spec: JobSpec[InterleaveSettings], report: Reporter) -> Manifest:
    """Build interleaved frame-and-text documents from the drop's selected clips, and publish them.

    Raises:
        UserError: the model is not available.
    """
    output, folder = Output(spec.output), only_input(spec, "video/selected")
    clips = kept_rows(read_catalogue(folder))
    splits = [SPLIT] if SPLIT in clips.column_names else []
    rows, limit = [_with_frame_bytes(row) for row in rows_of(clips, _CLIP + splits)], spec.settings.max_asked
    described, left_out = limit_asked(rows, limit)
    units = plan_units(rows, read_shards(folder))
    chosen = frozenset(row["sample_id"] for row in described) if left_out else None
    # The VLM must see the frames as they were before blurring.
    folders = () if spec.settings.blur_faces else spec.earlier
    earlier = index_earlier_documents(folders, clips, KnownImages(), _FRAME_COLUMNS)
    arguments = (spec.settings, spec.cache, spec.inference, chosen, earlier)
    result = run_vlm_units(
        spec, report, units, Interleaver, arguments, [spec.settings.vlm], "clips", len(described)
    )
    outcomes, files = result.rows, result.files
    assert outcomes["source"].equals(clips["source"]), "some clips have no outcome"
    for field in extend_schema(OUTCOMES, spec.settings.check_texts and len(outcomes) > 0):
        clips = set_column(clips, field.name, outcomes[field.name].to_pylist(), field.type)
    if spec.settings.check_texts and spec.settings.vlm.kind == "source" and len(clips):
        clips = doubt_shared_captions(clips)
    own = in_order(clips)
    catalogue = merge([with_stage(own, spec.asset), rejected_before(folder)])
    files.insert(0, output.publish_table(CATALOGUE, catalogue))
    show_documents(output, report, catalogue, [file.path for file in files if file.path.endswith(".tar")])
    if not len(kept_rows(own)):
        report.log(f"none of {len(catalogue)} clips was kept: the chart `funnel` and the catalogue say why")
    useless, replies = result.counters[USELESS_TEXTS], result.usage
    if spec.settings.vlm.kind == "source" and replies["no_answer"]:
        report.log(
            f"{replies['no_answer']} of {replies['asked']} frames have no text before them. A caption "
            "introduces the first frame only; for texts in between, set `vlm` in the recipe to a model"
        )
    figures: dict[str, Any] = {"vlm": replies}
    figures |= report_not_asked(report, left_out, len(described), "clips", "curation.video.max_asked")
    if useless:
        figures[USELESS_TEXTS] = useless
        report.log(
            f"{useless} transition texts said nothing or repeated an earlier text, and were left out. "
            "A larger `vlm` writes better ones"
        )
    return commit_documents(spec, files, count_rows(own), figures)


def _with_frame_bytes(clip: Row) -> Row:
    """Return a clip's row with `bytes` set to an upper estimate of its frames' size, not its video's."""
    return clip | {"bytes": clip["width"] * clip["height"] * len(clip["frames"])}


class Interleaver(VlmWorker[ShardRows]):
    """A worker that turns clips into interleaved documents, and keeps its VLM connection between units."""

    schema = OUTCOMES

    def __init__(
        self,
        output: Output,
        settings: InterleaveSettings,
        cache: str | None,
        inference: Inference | None = None,
        described: Container[int] | None = None,
        earlier: Earlier[tuple[Document, Media]] | None = None,
    ) -> None:
        """Set up the worker without opening the VLM.

        Args:
            described: the ids of the clips to ask about, or None for all.
            earlier: the documents of unchanged clips by sample id. Their videos are not decoded again.
        """
        super().__init__(output, settings.vlm, cache, inference)
        self._settings, self._described, self._earlier = settings, described, earlier

    def process_unit(self, unit: Unit[ShardRows], transcript: Transcript) -> UnitResult:
        """Extract a unit's frames, get their texts from the VLM, and publish the outcomes and documents.

        The outcomes are in `data/<unit>.outcomes.parquet`. `data/<unit>.tar` is written only if there are
        documents.

        Raises:
            UserError: the model is not available.
        """
        shown = self._read_stills(unit.payload)
        asked = [questions(row, stills) if stills else [] for row, stills in shown]
        is_described = [self._described is None or row["sample_id"] in self._described for row, _ in shown]
        if any(is_described):
            self._test_sight(self._settings.check_texts)
        vlm = self._vlm if any(is_described) else SourceVlm()
        replies = transcript.ask(vlm, self._settings.vlm, chain.from_iterable(compress(asked, is_described)))
        # A table names its clips after their rows, so only the checksum shows which clips share a video.
        is_table = isinstance(part_of(self._settings.source, unit.payload.shard.part), VideoTableSource)
        left, outcomes, documents, useless = iter(replies), [], [], 0
        for (row, stills), some, by_model in zip(shown, asked, is_described, strict=True):
            answers = [next(left) for _ in some] if by_model else list(SourceVlm().ask(some))
            outcome = {"source": row["source"], "status": "kept"}
            outcome |= _find_failure(answers) if stills else {"status": "rejected", "reason": UNAVAILABLE}
            if outcome["status"] == "kept":
                outcome["unit"] = unit.name
                findings = Findings(self._settings.check_texts and not row["truth"])
                is_model = by_model and self._settings.vlm.kind != "source"
                written = [text and findings.check_optional(text, is_model) for text in map(_text, answers)]
                outcome |= findings.as_row()
                texts = written if row["truth"] else drop_useless_texts(written)
                useless += texts.count(None) - written.count(None)
                documents.append(interleave(row, stills, texts, row["sha256"] if is_table else None))
            outcomes.append(outcome)
        changed = list_unread(unit.payload, (row["source"] for row, _ in shown))
        outcomes += [{"source": source} | CHANGED_OUTCOME for source in changed]
        table = pa.Table.from_pylist(outcomes, schema=extend_schema(OUTCOMES, self._settings.check_texts))
        files = [self._output.publish_table(f"data/{unit.name}.outcomes.parquet", table)]
        if documents:
            final = blur_documents(
                redact_documents(documents, self._settings.redact), self._settings.blur_faces
            )
            files.append(publish_documents(self._output, f"data/{unit.name}.tar", final))
        return UnitResult(table, files, {USELESS_TEXTS: useless} if useless else {})

    def _read_stills(self, part: ShardRows) -> list[tuple[Row, list[Still]]]:
        """Return each clip's row with its frames, which come from an earlier document if there is one."""
        stored = {
            row["source"]: _list_stored_stills(*pair)
            for row in part.rows
            if self._earlier and (pair := self._earlier.get(row["sample_id"]))
        }
        count_reused(len(stored))
        source, max_bytes = self._settings.source, self._settings.max_bytes
        clips = read_again(
            part, source, max_bytes, skip_changed=True, is_done=lambda row, _: row["source"] in stored
        )
        return [(row, stored.get(row["source"]) or _stills(clip, row["frames"])) for row, clip in clips]


def _list_stored_stills(document: Document, media: Media) -> list[Still]:
    images = [one for one in document.segments if isinstance(one, ImageSegment)]
    frames = zip(document.metadata["seconds"], images, strict=True)
    return [Still(time, media[one.member], one.width, one.height) for time, one in frames]


def _stills(clip: VideoRecord, times: Sequence[float]) -> list[Still]:
    """Decode a clip's frames at the given times as JPEGs, or return an empty list if its video is gone.

    The frames are found in the same way as when motion was measured, so they match even in a damaged video.
    """
    if clip.reason is not None:
        return []
    with open_video(clip) as video:
        return [Still.of(frame) for frame in video.frames(clip.start, only=times)]


def _find_failure(replies: Sequence[Reply[Any]]) -> dict[str, str]:
    """Return the status, reason and detail of a clip's first failed VLM request, or {} if none failed.

    A text that the source simply does not have is not a failure.
    """
    lost = next((reply for reply in replies if reply.problem not in (None, "no_answer")), None)
    return unanswered(lost) if lost else {}


def _text(reply: Reply[Any]) -> str | None:
    """Return the text in a reply's single-field answer, or None if there is no answer."""
    return None if reply.answer is None else next(value for _, value in reply.answer)
