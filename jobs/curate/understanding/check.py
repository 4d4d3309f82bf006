"""The stage understanding/checked: decode and measure a drop's dialogues, without applying thresholds."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from typing import Any

import pyarrow as pa

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import BASE_FIELDS, count_rows
from nextscale.infra.outputs.document import sample_id
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.images import DecodeError, decode, picture_format
from nextscale.jobs.common.media.previews import refuse_preview
from nextscale.jobs.curate.content_keys import PIXEL_HASH
from nextscale.jobs.curate.forgotten import EMBEDDED_IMAGES, name_embedded
from nextscale.jobs.curate.pictures.measures import compute_signature
from nextscale.jobs.curate.stages import Measures, measure
from nextscale.jobs.curate.texts.findings import FIELDS, Findings
from nextscale.jobs.curate.understanding import FAMILY
from nextscale.jobs.curate.understanding.settings import CheckDialoguesSettings
from nextscale.jobs.ingest.sources import IMAGE_MARK, DialogueRecord
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.turns import merge_system_prompt, validate_turns

_PICTURE = pa.struct(
    [("sha256", pa.string()), ("format", pa.string()), ("width", pa.int32()), ("height", pa.int32())]
)

SCHEMA = pa.schema(
    [
        *(field for field in BASE_FIELDS if field.name != "status"),
        ("shard", pa.string()),
        ("subset", pa.string()),
        ("pictures", pa.list_(_PICTURE)),
        ("turns", pa.int32()),
        ("characters", pa.int64()),
        ("bytes", pa.int64()),
        ("opening", pa.string()),
    ]
)

_OPENING_CHARACTERS = 120


def run(spec: JobSpec[CheckDialoguesSettings], report: Reporter) -> Manifest:
    """Measure the drop's dialogues and publish their catalogue, rejecting unreadable or malformed records."""
    settings = spec.settings
    measures = Measures(
        DialogueRecord,
        settings.source,
        settings.max_bytes,
        lambda record, shard: _row(record, shard, settings.max_pixels, settings.check_texts),
        SCHEMA,
        hidden=(PIXEL_HASH.name, EMBEDDED_IMAGES.name),
        optional=(PIXEL_HASH, EMBEDDED_IMAGES, *(FIELDS if settings.check_texts else ())),
    )
    catalogue, files = measure(spec, report, measures, "dialogues")
    return commit(spec, files, count_rows(catalogue), {})


def _row(record: DialogueRecord, shard: Shard, max_pixels: int, check_texts: bool = False) -> dict[str, Any]:
    subset = "/".join(filter(None, (shard.part, record.subset)))
    row: dict[str, Any] = {"source": record.source, "shard": shard.name, "subset": subset}
    row["sample_id"] = record_id(record)
    reason, detail = record.reason, record.detail
    if reason is None:
        reason, detail = validate_turns(record.turns, len(record.images))
    if reason is None:
        try:
            row["pictures"] = [_picture(image, max_pixels) for image in record.images]
        except DecodeError as error:
            reason, detail = error.reason, error.detail
    if reason is not None:
        return row | {"reason": reason, "detail": detail}
    check_turns(record, findings := Findings(check_texts))
    row |= {name: value for name, value in findings.as_row().items() if name != "status"}
    turns = merge_system_prompt(record.turns)
    return row | {
        PIXEL_HASH.name: "".join(one.pop(PIXEL_HASH.name) for one in row["pictures"]) or None,
        EMBEDDED_IMAGES.name: name_embedded(record.source, row["pictures"]) or None,
        "turns": len(turns),
        "characters": sum(len(turn.text) for turn in turns),
        "bytes": sum(map(len, record.images)),
        "opening": turns[0].text.replace(IMAGE_MARK, "").strip()[:_OPENING_CHARACTERS],
    }


def check_turns(record: DialogueRecord, findings: Findings) -> DialogueRecord:
    """Return a dialogue with its texts as `findings` cleans them. The places of its images stay."""

    def clean(text: str, role: str) -> str:
        if role == "assistant" and IMAGE_MARK not in text:
            return findings.check(text, purpose="reply") or text
        # Any other turn is not learnt, so a fault in it does not cost the dialogue.
        pieces = text.split(IMAGE_MARK)
        return IMAGE_MARK.join(findings.check_context(piece) for piece in pieces)

    return replace(
        record, turns=tuple(replace(one, text=clean(one.text, one.speaker)) for one in record.turns)
    )


def record_id(record: DialogueRecord) -> int:
    """Compute a dialogue's sample id from its turns and images, or from its name if it has no turns."""
    if not record.turns:
        return sample_id(FAMILY, [b"", record.source.encode()])
    turns = [
        f"{turn.speaker}: {turn.text}".encode("utf-8", "replace")
        for turn in merge_system_prompt(record.turns)
    ]
    return sample_id(FAMILY, [*turns, *record.images])


def _picture(image: bytes, max_pixels: int) -> dict[str, Any]:
    refuse_preview(image)
    picture = decode(image, max_pixels)
    return {
        "sha256": hashlib.sha256(image).hexdigest(),
        "format": picture_format(image),
        "width": picture.width,
        "height": picture.height,
        PIXEL_HASH.name: hashlib.sha256(f"{picture.size}".encode() + picture.tobytes()).hexdigest()[:16],
        **compute_signature(picture),
    }
