"""The stage edit/scored: decode and measure every edit, and store `data/<shard>.scores.parquet`.

Thresholds are applied later, in edit/size_matched, so changing a threshold does not decode any image again.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from dataclasses import asdict, fields
from typing import Any, Final

import cv2
import pyarrow as pa
from PIL import Image

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import MEASURED_FIELDS, count_rows
from nextscale.infra.outputs.document import sample_id
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.infra.words import normalise
from nextscale.jobs.common.media.images import DecodeError, decode, picture_format
from nextscale.jobs.common.media.previews import refuse_preview
from nextscale.jobs.curate.catalogue import kept_rows, quantiles
from nextscale.jobs.curate.edit.comparison import Comparison, compare_images
from nextscale.jobs.curate.edit.measured import MEASURED, judged_by
from nextscale.jobs.curate.edit.pairs import measure_pair, thumbnail, working_copy
from nextscale.jobs.curate.edit.settings import EditLimits, EditScoreSettings
from nextscale.jobs.curate.forgotten import EMBEDDED_IMAGES, name_embedded
from nextscale.jobs.curate.pictures.measures import compute_signature
from nextscale.jobs.curate.stages import Measures, measure
from nextscale.jobs.ingest.sources import EditRecord
from nextscale.jobs.ingest.sources.shards import Shard

FAMILY: Final = "edit"

SCORES_SCHEMA = pa.schema(
    [
        *MEASURED_FIELDS,
        ("subset", pa.string()),
        ("source_task", pa.string()),
        ("instruction", pa.string()),
        ("truth", pa.string()),
        ("bytes", pa.int64()),  # the total of all images
        # These lists have one entry per image, in order. The result is last.
        ("picture_bytes", pa.list_(pa.int64())),
        ("sha256", pa.list_(pa.string())),
        ("format", pa.list_(pa.string())),
        ("width", pa.list_(pa.int32())),
        ("height", pa.list_(pa.int32())),
        ("compared", pa.int32()),  # index of the input image that is compared with the result
        ("changed", pa.float64()),
        ("left", pa.float64()),
        ("top", pa.float64()),
        ("right", pa.float64()),
        ("bottom", pa.float64()),
        ("ssim", pa.float64()),
        ("psnr", pa.float64()),
        ("hash_distance", pa.int32()),
        ("before", pa.binary()),  # this and the next: JPEG thumbnails
        ("after", pa.binary()),
    ]
)
"""The schema of the edit measures, one row per record. `reason` comes from the source or from decoding."""

COMPARISON_FIELDS = tuple(pa.field(field.name, pa.float64()) for field in fields(Comparison))
"""The further columns of edits without a ground truth. Synthetic scenes are judged by their truth instead."""

THUMBNAILS = ("before", "after")


def run(spec: JobSpec[EditScoreSettings], report: Reporter) -> Manifest:
    """Measure the drop's edits and publish their catalogue. Reject edits that cannot be read or decoded."""
    catalogue, files = measure(spec, report, measures(spec.settings), "edits")
    kept = kept_rows(catalogue)
    measured = {name: kept[name].drop_null() for name in ("changed", "ssim", "psnr", "hash_distance")}
    figures = {
        "subsets": dict(sorted(Counter(kept["subset"].to_pylist()).items())),
        "quantiles": {name: quantiles(values) for name, values in measured.items() if len(values)},
    }
    return commit(spec, files, count_rows(catalogue), figures)


def measures(settings: EditScoreSettings) -> Measures[EditRecord]:
    """Bundle the reader, the measuring function and the schema with which a stage measures edits."""
    source, limits = settings.source, settings.limits
    return Measures(
        EditRecord,
        source,
        limits.max_bytes,
        lambda record, shard: score_row(record, shard, limits),
        SCORES_SCHEMA,
        (*THUMBNAILS, EMBEDDED_IMAGES.name),
        optional=(*COMPARISON_FIELDS, EMBEDDED_IMAGES),
    )


def score_row(record: EditRecord, shard: Shard, limits: EditLimits) -> dict[str, Any]:
    """Decode and measure an edit, and return its row, with `SCORES_SCHEMA` and `COMPARISON_FIELDS`.

    The row of an unusable record has a reason and no measures.
    """
    pictures = [*record.inputs, record.output] if record.output is not None else []
    instruction = record.instruction or ""
    row: dict[str, Any] = {
        "sample_id": edit_id(normalise(instruction), pictures, record.source),
        "source": record.source,
        "reason": record.reason,
        "detail": record.detail,
        "shard": shard.name,
        # In a mix of sources, subsets of different sources may share a name.
        "subset": "/".join(filter(None, (shard.part, record.subset))),
        "source_task": record.task,
        "instruction": instruction,
        "truth": record.truth,
    }
    if record.reason is not None:
        return row
    row |= _score_pictures(pictures, limits, should_align=judged_by(record.truth) == MEASURED)
    if signatures := row.get(EMBEDDED_IMAGES.name):
        row[EMBEDDED_IMAGES.name] = name_embedded(record.source, signatures)
    return row


def edit_id(instruction: str, pictures: list[bytes], source: str) -> int:
    """Compute an edit's sample id from its instruction and images, or from its name if it has no images."""
    return sample_id(FAMILY, [instruction.encode(), *(pictures or [b"", source.encode()])])


def _score_pictures(pictures: list[bytes], limits: EditLimits, should_align: bool) -> dict[str, Any]:
    """Decode an edit's images, of which the last is the result, and return their measures.

    If the images exceed a limit or cannot be decoded, the returned columns have a rejection reason instead.
    """
    largest = max(map(len, pictures))
    row: dict[str, Any] = {
        "bytes": sum(map(len, pictures)),
        "picture_bytes": [len(data) for data in pictures],
        "sha256": [hashlib.sha256(data).hexdigest() for data in pictures],
    }
    if len(pictures) > limits.max_pictures:
        detail = f"{len(pictures)} images, the limit is {limits.max_pictures}"
        return row | {"reason": "too_many_pictures", "detail": detail}
    if largest > limits.max_bytes:
        detail = f"{largest} bytes, the limit is {limits.max_bytes}"
        return row | {"reason": "too_many_bytes", "detail": detail}
    formats, sizes, copies = [], [], []
    for number, data in enumerate(pictures, start=1):
        try:
            refuse_preview(data)
            picture = decode(data, limits.max_pixels)
            formats.append(picture_format(data))
        except DecodeError as error:
            detail = f"image {number} of {len(pictures)}: {error.detail}"
            return row | {"reason": error.reason, "detail": detail}
        sizes.append(picture.size)
        copies.append(working_copy(picture))
        del picture  # Free this image, which may be large, before the next is decoded.
    if should_align:  # Nobody takes down a synthetic scene.
        signed = zip(copies, row["sha256"], strict=True)
        row[EMBEDDED_IMAGES.name] = [compute_signature(copy) | {"sha256": one} for copy, one in signed]
    # Compare the result with the first input of the same size, or else with the first input.
    compared = sizes.index(sizes[-1]) if sizes[-1] in sizes[:-1] else 0
    return row | {
        "format": formats,
        "width": [width for width, _ in sizes],
        "height": [height for _, height in sizes],
        "compared": compared,
        **asdict(measure_pair(copies[compared], copies[-1])),
        **(_compare_aligned(copies, compared) if should_align else {}),
        "before": thumbnail(copies[compared]),
        "after": thumbnail(copies[-1]),
    }


def _compare_aligned(copies: list[Image.Image], compared: int) -> dict[str, Any]:
    """Compare the result, which is the last image, with the input `compared`, and return the columns.

    The edge agreement is the best of all inputs, because the compared input may only show a style or an
    object, while the result follows another input.
    """
    cv2.setNumThreads(1)  # One thread makes sums deterministic, and uses one core per worker.
    comparisons = [compare_images(one, copies[-1]) for one in copies[:-1]]
    agreements = [one.edge_agreement for one in comparisons if one.edge_agreement is not None]
    best = max(agreements) if len(agreements) == len(comparisons) else None
    return asdict(comparisons[compared]) | {"edge_agreement": best}
