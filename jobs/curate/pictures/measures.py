"""Compute the statistics of images, and build their catalogue rows. No thresholds are applied here.

Everything except the size is measured on a copy of at most 256 pixels a side, so measures depend little on
resolution and cost the same for every image. Sharpness depends most on how the copy was made: a JPEG is
decoded at reduced size and tends to score higher than the same pixels in another format.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Mapping, Sequence
from typing import Any, Final

import cv2
import imagehash
import numpy as np
import numpy.typing as npt
import pyarrow as pa
from PIL import Image

from nextscale.infra.outputs.catalogue import MEASURED_FIELDS
from nextscale.infra.outputs.document import sample_id
from nextscale.jobs.common.media.images import DecodeError, decode, decode_reduced, picture_format
from nextscale.jobs.common.media.padding import (
    Box,
    find_unpadded_box,
    has_straight_edge,
    may_be_padded,
    read_original_size,
)
from nextscale.jobs.common.media.portable import _LOSSLESS
from nextscale.jobs.common.media.previews import refuse_preview
from nextscale.jobs.common.runtime.earlier import Earlier, Row, earlier_rows, key_of
from nextscale.jobs.curate.originals import UNPADDED_BOX
from nextscale.jobs.curate.pictures.altered_copies import DESCRIPTOR, describe_thumbnail
from nextscale.jobs.curate.pictures.frames import border_share, frame_share, subject_box
from nextscale.jobs.curate.pictures.looks import COLOUR_SIDE as COLOUR_SIDE
from nextscale.jobs.curate.pictures.looks import LUMINANCE_SIDE as LUMINANCE_SIDE
from nextscale.jobs.curate.pictures.settings import ScoreSettings
from nextscale.jobs.curate.stages import SUFFIX, Measures
from nextscale.jobs.ingest.sources import Record
from nextscale.model.images.encoding import encode_image

Pixels = npt.NDArray[np.uint8]

SCORE_SIDE = 256
"""The longer side, in pixels, of the downscaled copy that is measured. Smaller images are not enlarged."""

THUMBNAIL_SIDE = 96

COLOURFUL, CONTRASTY, SHARP = 110.0, 90.0, 10_000.0
"""The values of colourfulness, contrast and sharpness at which the heuristic aesthetic score saturates.

The three measures are Hasler and Süsstrunk's M3, the luminance's standard deviation and the Laplacian's
variance.
"""

RATED = ("colourfulness", "contrast", "sharpness")
"""The measures from which `measured_score` computes the heuristic aesthetic score."""

_OPPONENTS = np.array([[1, -1, 0], [0.5, 0.5, -1]], np.float32)
"""The matrix that maps RGB to the opponent colour channels red-green and yellow-blue."""

FAMILY: Final = "t2i"

SCORES_SCHEMA = pa.schema(
    [
        *MEASURED_FIELDS,
        ("bytes", pa.int64()),
        ("sha256", pa.string()),
        ("caption", pa.string()),
        ("caption_problem", pa.string()),
        ("truth", pa.string()),
        ("metadata", pa.string()),  # JSON: anything else from the source, such as the licence
        ("format", pa.string()),
        ("width", pa.int32()),
        ("height", pa.int32()),
        ("entropy", pa.float64()),  # entropy of the luminance histogram within `subject_box`, in bits
        ("sharpness", pa.float64()),  # variance of the luminance's Laplacian
        ("contrast", pa.float64()),  # standard deviation of the luminance, on a scale of 0..255
        ("colourfulness", pa.float64()),  # 0 is grey, and about 80 or more is highly colourful
        ("border", pa.float64()),  # fraction of the area in a uniform border, see `frames.py`
        ("frame", pa.float64()),  # fraction of the area in bands along the sides, see `frames.py`
        ("perceptual_hash", pa.uint64()),
        ("colours", pa.binary()),  # 8x8 cells, RGB bytes
        ("luminance", pa.binary()),  # 32x32 cells, a byte each
        ("thumbnail", pa.binary()),  # a small JPEG
        (DESCRIPTOR, pa.binary()),  # the thumbnail's embedding, see `copy_candidates.py`
    ]
)
"""The schema of the image measures, one row per record. `reason` comes from the source or from decoding."""

THUMBNAIL_COLUMNS = ("thumbnail", DESCRIPTOR)
"""The columns that only the search for altered copies and the previews read."""

HIDDEN = ("colours", "luminance", *THUMBNAIL_COLUMNS)
"""The columns that are stored only in the per-shard tables, because they are too large for the catalogue."""


def measure(picture: Image.Image) -> dict[str, Any]:
    """Compute an RGB image's quality statistics, duplicate-detection signature and thumbnail.

    The keys of the result are the columns of `SCORES_SCHEMA` from `entropy` onwards.
    """
    pixels_hwc = _reduce(picture)
    grey_hw = cv2.cvtColor(pixels_hwc, cv2.COLOR_RGB2GRAY)
    subject_hw = grey_hw[subject_box(pixels_hwc)]
    share_n = np.bincount(subject_hw.ravel()) / subject_hw.size
    present_n = share_n[share_n > 0]
    thumbnail = encode_image(Image.fromarray(_fit(pixels_hwc, THUMBNAIL_SIDE)), "JPEG", quality=80)
    return {
        "entropy": float(-(present_n * np.log2(present_n)).sum()),
        "sharpness": _standard_deviation(cv2.Laplacian(grey_hw, cv2.CV_16S)) ** 2,
        "contrast": _standard_deviation(grey_hw),
        "colourfulness": _colourfulness(pixels_hwc),
        "border": border_share(pixels_hwc),
        "frame": frame_share(pixels_hwc),
        **_sign_pixels(pixels_hwc, grey_hw),
        "thumbnail": thumbnail,
        DESCRIPTOR: describe_thumbnail(thumbnail),
    }


def compute_signature(picture: Image.Image) -> dict[str, Any]:
    """Compute only the columns of `measure` by which copies of an RGB image are recognised."""
    pixels_hwc = _reduce(picture)
    return _sign_pixels(pixels_hwc, cv2.cvtColor(pixels_hwc, cv2.COLOR_RGB2GRAY))


def _reduce(picture: Image.Image) -> Any:
    factor = max(picture.size) // SCORE_SIDE  # Blocks of pixels are averaged first.
    return _fit(np.asarray(picture.reduce(factor) if factor > 1 else picture), SCORE_SIDE)


def _sign_pixels(pixels_hwc: Any, grey_hw: Any) -> dict[str, Any]:
    return {
        "perceptual_hash": int(str(imagehash.phash(Image.fromarray(grey_hw))), 16),
        "colours": _cells(pixels_hwc, COLOUR_SIDE),
        "luminance": _cells(grey_hw, LUMINANCE_SIDE),
    }


def _fit(pixels_hwc: Pixels, side: int) -> Pixels:
    """Downscale an image so that its longer side is at most `side` pixels."""
    height, width = pixels_hwc.shape[:2]
    share = side / max(height, width)
    if share >= 1:
        return pixels_hwc
    size = (max(1, round(width * share)), max(1, round(height * share)))
    # Linear interpolation is faster, but averages all pixels only near full size.
    way = cv2.INTER_AREA if share <= 2 / 3 else cv2.INTER_LINEAR
    return np.asarray(cv2.resize(pixels_hwc, size, interpolation=way), np.uint8)


def _cells(pixels: Pixels, side: int) -> bytes:
    """Resize an image of any shape to `side` x `side` cells by averaging, and return the raw bytes."""
    return bytes(cv2.resize(pixels, (side, side), interpolation=cv2.INTER_AREA))


def _standard_deviation(values_hw: npt.NDArray[Any]) -> float:
    """Return the standard deviation of a 2D array."""
    return float(cv2.meanStdDev(values_hw)[1][0, 0])


def _colourfulness(pixels_hwc: Pixels) -> float:
    """Return the metric M3 of Hasler and Süsstrunk, "Measuring colourfulness in natural images" (2003).

    The formula is equation 10 of that paper.
    """
    opponents_hw2 = cv2.transform(pixels_hwc.astype(np.float32), _OPPONENTS)
    mean_21, spread_21 = cv2.meanStdDev(opponents_hw2)
    return float(np.hypot(*spread_21[:, 0]) + 0.3 * np.hypot(*mean_21[:, 0]))


def measured_score(_picture: Image.Image | None, measures: Mapping[str, float], /) -> float:
    """Compute a heuristic aesthetic score from 0 to 10: the mean of colourfulness, contrast and sharpness.

    Each measure is capped, and sharpness counts by its logarithm. The score tells lively images from dull
    images, which is only a rough guide to quality: noise scores high, and a fine portrait in fog scores low.
    """
    sharpness = math.log1p(measures["sharpness"]) / math.log1p(SHARP)
    parts = (measures["colourfulness"] / COLOURFUL, measures["contrast"] / CONTRASTY, sharpness)
    return 10 * sum(min(1.0, part) for part in parts) / len(parts)


def measures(settings: ScoreSettings, earlier: Sequence[str] = ()) -> Measures[Record]:
    """Bundle the reader, the measuring function and the schema with which a stage measures a source's images.

    A file that one of the `earlier` outputs already contains is not measured again.
    """
    known = earlier_rows(earlier, SUFFIX, "sha256", is_cheap=True)
    return Measures(
        Record,
        settings.source,
        settings.max_bytes,
        lambda record, shard: score_row(record, shard.name, settings.max_bytes, settings.max_pixels, known),
        SCORES_SCHEMA,
        HIDDEN,
        optional=(UNPADDED_BOX,),
    )


def score_row(
    record: Record, shard: str, max_bytes: int, max_pixels: int, earlier: Earlier[Row] | None = None
) -> dict[str, Any]:
    """Decode and measure a record's image, and return its row in `SCORES_SCHEMA`.

    The row of an unusable record has a reason and no measures. An image with bars on two sides is
    measured without its bars, and its row also has the column `UNPADDED_BOX`.
    """
    caption = (record.caption or "").encode()
    content = [caption, record.image] if record.image else [caption, b"", record.source.encode()]
    row: dict[str, Any] = {
        "sample_id": sample_id(FAMILY, content),
        "source": record.source,
        "reason": record.reason,
        "detail": record.detail,
        "shard": shard,
        "caption": record.caption,
        "caption_problem": record.caption_problem,
        "truth": record.truth,
        "metadata": record.metadata,
    }
    if record.image is None:
        return row
    row |= {"bytes": len(record.image), "sha256": hashlib.sha256(record.image).hexdigest()}
    if len(record.image) > max_bytes:
        detail = f"{len(record.image)} bytes, the limit is {max_bytes}"
        return row | {"reason": "too_many_bytes", "detail": detail}
    size = read_original_size(record.metadata)
    found = earlier.get(key_of(row["sha256"])) if earlier else None
    if not found or found["sha256"] != row["sha256"] or read_original_size(found["metadata"]) != size:
        try:
            found = _measure_file(record.image, size, max_pixels)
        except DecodeError as error:
            return row | {"reason": error.reason, "detail": error.detail}
    if box := found.get(UNPADDED_BOX.name):
        # Later stages reuse results by id, so the id must differ from that of the image with its padding.
        row |= {"sample_id": sample_id(FAMILY, [*content, str(list(box)).encode()]), UNPADDED_BOX.name: box}
    return {name: found.get(name) for name in SCORES_SCHEMA.names if name not in row} | row


def _measure_file(data: bytes, original_size: tuple[float, float] | None, max_pixels: int) -> Row:
    """Decode an image file, and return its format, and its size and measures without any padding.

    Raises:
        DecodeError: the file cannot be decoded.
    """
    refuse_preview(data)
    picture, width, height = decode_reduced(data, SCORE_SIDE, max_pixels)
    suffix = picture_format(data)
    box: Box | None = None
    is_whole = picture.width == width
    if may_be_padded(picture, original_size) and (is_whole or original_size or has_straight_edge(picture)):
        whole = picture if is_whole else decode(data, max_pixels)
        if box := find_unpadded_box(whole, original_size, is_lossy=suffix not in _LOSSLESS):
            picture = whole.crop(box)
            width, height = picture.size
    return {"width": width, "height": height, "format": suffix, UNPADDED_BOX.name: box} | measure(picture)
