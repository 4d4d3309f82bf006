"""The stage web/scored: measure the text and every image of each page. No thresholds are applied here."""

from __future__ import annotations

import hashlib
import re
from collections import Counter
from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final

import pyarrow as pa

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.document import sample_id
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.images import DecodeError, decode_reduced, picture_format
from nextscale.jobs.common.media.previews import refuse_preview
from nextscale.jobs.curate.forgotten import EMBEDDED_IMAGES
from nextscale.jobs.curate.pictures import looks
from nextscale.jobs.curate.pictures import measures as image_measures
from nextscale.jobs.curate.pictures.settings import ScoreSettings
from nextscale.jobs.curate.stages import Measures, measure
from nextscale.jobs.curate.text import score as text_measures
from nextscale.jobs.curate.text.measures import measure_texts
from nextscale.jobs.ingest.sources import PageRecord

Row = dict[str, Any]

FAMILY: Final = "web"
DROPPED_MARKUP = "dropped_markup"
FIGURES = "image_figures"

PICTURE = pa.struct(
    [
        *map(image_measures.SCORES_SCHEMA.field, ("sha256", "format", "width", "height")),
        ("offset", pa.int64()),  # the number of bytes of text before the image
        ("name", pa.string()),
    ]
)
IMAGE = pa.struct(
    [
        ("shown_side", pa.int32()),
        ("reason", pa.string()),  # set if the image cannot be loaded or decoded
        *PICTURE,
        *map(image_measures.SCORES_SCHEMA.field, ("entropy", "sharpness", "border", "frame", *looks.COLUMNS)),
    ]
)
SCHEMA = pa.schema(
    [
        *(field for field in text_measures.SCORES_SCHEMA if field.name != "sha256"),
        ("metadata", pa.string()),
        ("bytes", pa.int64()),
        ("text_bytes", pa.int64()),
        ("navigation_characters", pa.int64()),
        ("pictures", pa.list_(PICTURE)),
        ("lost_images", pa.list_(pa.string())),
        (DROPPED_MARKUP, pa.list_(pa.string())),
        ("thumbnail", pa.binary()),  # of the largest image
        ("image_thumbnails", pa.list_(pa.binary())),
        ("image_measures", pa.list_(IMAGE)),
        (FIGURES, pa.list_(pa.list_(pa.int64()))),  # each slot's `figure`, in bytes
        EMBEDDED_IMAGES,
        ("page_text", pa.large_binary()),
    ]
)
"""The schema of the measures, one row per page. The lists `image_...` have an item for each slot."""

HIDDEN = (
    "signature",
    "thumbnail",
    "image_thumbnails",
    "image_measures",
    FIGURES,
    EMBEDDED_IMAGES.name,
    "page_text",
)

_MARKS = re.compile(r"^(#+|-|\d+\.) |(^| )\|(?= )", re.MULTILINE)
"""The pattern of the marks that the reader adds to headings, lists and tables. They are not measured."""
_SVG = re.compile(rb"\s*(\xef\xbb\xbf)?(<[?!].{0,2000}?)?<svg", re.DOTALL)
_CACHED_BYTES = 1 << 18


def run(spec: JobSpec[ScoreSettings], report: Reporter) -> Manifest:
    """Measure the drop's pages and publish their catalogue. Only unreadable pages are rejected."""
    settings = spec.settings
    measures = Measures(
        PageRecord,
        settings.source,
        settings.max_bytes,
        lambda page, shard: (
            measure_page(page, settings.max_pixels) | {"shard": shard.name, "subset": shard.part}
        ),
        SCHEMA,
        HIDDEN,
    )
    catalogue, files = measure(spec, report, measures, "pages")
    lost = Counter(reason for some in catalogue["lost_images"].to_pylist() for reason in some or ())
    tags = Counter(name for some in catalogue[DROPPED_MARKUP].to_pylist() for name in some or ())
    commonest = dict(sorted(tags.items(), key=lambda pair: (-pair[1], pair[0]))[:20])
    if tags:
        named = ", ".join(f"{count:,} {name}" for name, count in list(commonest.items())[:5])
        report.log(f"left out {tags.total():,} tags and comments, most often {named}")
    metrics = {"lost_images": dict(sorted(lost.items())), DROPPED_MARKUP: commonest}
    return commit(spec, files, count_rows(catalogue), metrics)


def measure_page(page: PageRecord, max_pixels: int) -> Row:
    """Return a page's row in `SCHEMA`. The row of an unusable page has a reason and no measures."""
    row: Row = {"source": page.source, "reason": page.reason, "detail": page.detail}
    if page.reason:
        return row | {"sample_id": sample_id(FAMILY, [b"", page.source.encode()])}
    text, images = (page.text or "").encode(), list(_measure_slots(page, max_pixels))
    decoded = [image for image in images if not image["reason"]]
    largest = max(decoded, key=lambda image: image["width"] * image["height"], default={})
    return (
        row
        | measure_texts([_MARKS.sub("", page.text or "")])[0]
        | {
            "sample_id": hash_content(text, decoded),
            "opening": format_opening(text),
            "metadata": page.metadata,
            "bytes": len(text) + sum(map(len, page.images)),
            "text_bytes": len(text),
            "navigation_characters": page.navigation_characters,
            DROPPED_MARKUP: list(page.dropped_markup),
            "pictures": decoded,
            "lost_images": [image["reason"] for image in images if image["reason"]],
            "thumbnail": largest.get("thumbnail"),
            "image_thumbnails": [image.get("thumbnail") for image in images],
            "image_measures": images,
            FIGURES: _locate_figures(page),
            EMBEDDED_IMAGES.name: [image | {"source": image["name"]} for image in decoded],
            "page_text": text,
        }
    )


def hash_content(text: bytes, images: list[Row]) -> int:
    """Hash the text of a page or a piece, and its images' offsets and checksums."""
    return sample_id(FAMILY, [text, *(f"{one['offset']} {one['sha256']}".encode() for one in images)])


def format_opening(text: bytes) -> str:
    """Return the start of a text on one line, for people who browse a catalogue."""
    length = text_measures.OPENING_CHARACTERS
    return " ".join(text[: 8 * length].decode(errors="ignore").split())[:length]


def _locate_figures(page: PageRecord) -> list[list[int] | None]:
    """Convert the `figure` of each slot from offsets in characters to offsets in bytes."""
    offsets = {0: 0}
    for start, end in pairwise(sorted({0, *(at for slot in page.slots for at in slot.figure or ())})):
        offsets[end] = offsets[start] + len((page.text or "")[start:end].encode())
    return [[offsets[at] for at in slot.figure] if slot.figure else None for slot in page.slots]


def _measure_slots(page: PageRecord, max_pixels: int) -> Iterator[Row]:
    files, characters, offset = iter(page.images), 0, 0
    for slot in page.slots:
        offset += len((page.text or "")[characters : slot.offset].encode())
        characters = slot.offset
        row = {"name": slot.name, "offset": offset, "shown_side": slot.shown_side, "reason": slot.problem}
        if slot.problem is None:
            data = next(files)
            row |= (_measure_small_image if len(data) <= _CACHED_BYTES else _measure_image)(data, max_pixels)
        yield row


def _measure_image(data: bytes, max_pixels: int) -> Row:
    try:
        refuse_preview(data)
        image, width, height = decode_reduced(data, image_measures.SCORE_SIDE, max_pixels)
    except DecodeError as error:
        return {"reason": "svg" if _SVG.match(data) else error.reason}
    file = {"sha256": hashlib.sha256(data).hexdigest(), "format": picture_format(data)}
    return file | {"width": width, "height": height} | image_measures.measure(image)


_measure_small_image = lru_cache(maxsize=128)(_measure_image)
"""A cached `_measure_image`, because a site shows the same icons and logos on every page."""
