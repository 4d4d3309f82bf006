"""Decode a few images from their tokens and show them beside the originals, as a preview of training data."""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any

import numpy as np
import torch
from PIL import Image

from nextscale import __version__
from nextscale.infra.config.inference import PLAIN_INFERENCE
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.hardware.machines import count_cores
from nextscale.infra.outputs.document import ImageSegment
from nextscale.infra.outputs.manifest import Output, Receipt, digest, open_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.sheets import reconstruction_grid
from nextscale.jobs.common.formats.schemas import SegmentTokens, from_row
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.common.runtime.attempts import Span
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.runtime.prefetch import MOST_WORKERS
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.tokenize.extract.plan import Plan, Tar
from nextscale.jobs.tokenize.extract.views import canvas, first_view
from nextscale.model.exports.loading import explain_not_finite
from nextscale.model.images.resizing import fit_to
from nextscale.model.images.tensors import to_images

SAMPLES = 8
"""The number of images in the preview."""


def decoded_back(
    plan: Plan, units: Sequence[Unit[Tar]], receipts: Sequence[Receipt], report: Reporter
) -> dict[str, Any]:
    """Publish a preview of the first tokenised images: originals above, and their decoded tokens below.

    The input codes are decoded, not the targets. With self-correction, the targets are corrections of the
    inputs, and do not add up to the image on their own.

    Returns:
        The number of images and their mean PSNR in decibels, or an empty dict if there are no images.
    """
    samples = list(islice(_samples(plan, units, receipts), SAMPLES))
    if not samples or plan.tokenizer is None:
        return {}
    schedules = {schedule.name: schedule for schedule in plan.schedules()}
    originals, segments = [], [segment for _, segment in samples]
    for original, segment in samples:
        schedule = schedules[segment.schedule]
        views = plan.settings.tokens.views if segment.other_views else None
        originals.append(first_view(fit_to(original, canvas(schedule, views)), schedule))
    note = plan.cache and storage.join(plan.cache, "previews-1", _hash_inputs(plan, originals, segments))
    sheet, psnr = (_find_earlier(note) if note else None) or _decode_sheet(plan, originals, segments)
    report.picture("decoded_back", plan.output.picture("decoded_back", sheet))
    if note:
        way = storage.way(note, plan.output.uri)
        write_entry(note, json.dumps([way, _hash_sheet(sheet, psnr), psnr]).encode())
    return {"decoded_back": {"pictures": len(samples), "psnr": psnr}}


def _decode_sheet(
    plan: Plan, originals: Sequence[Image.Image], segments: Sequence[SegmentTokens]
) -> tuple[bytes, float]:
    """Decode the segments, and return the preview's file and the mean PSNR."""
    assert plan.tokenizer is not None
    runner = Runner("cpu", PLAIN_INFERENCE if plan.settings.tokens.device == "cuda" else plan.inference)
    tokenizer = runner.prepare_tokenizer(load_tokenizer(plan.tokenizer))
    schedules = {schedule.name: schedule for schedule in plan.schedules()}

    def decode_segment(segment: SegmentTokens) -> Image.Image:
        codes_1N = torch.from_numpy(segment.inputs.astype(np.int64))[None]
        return to_images(tokenizer.decode(codes_1N, schedules[segment.schedule]))[0]

    pixels = max(one.width * one.height for one in originals)
    with computing_on(threads=min(max(2, count_cores()), 1 + MOST_WORKERS)), explain_not_finite():
        if plan.settings.tokens.device == "cpu":
            decoded = list(runner.map_images(decode_segment, segments, pixels))
        else:  # Even a large image uses all spare cores, so that the job releases its GPU sooner.
            decoded = list(map(decode_segment, segments))
    rows = {"from tokens": decoded}
    sheet = reconstruction_grid(originals, rows, title="Images before and after tokenization")
    psnr = np.mean([_psnr(*pair) for pair in zip(originals, decoded, strict=True)])
    return sheet, round(float(psnr), 2)


def _hash_inputs(plan: Plan, originals: Sequence[Image.Image], segments: Sequence[SegmentTokens]) -> str:
    """Return a hash of everything that the preview depends on."""
    images = [
        [segment.schedule, segment.inputs.tolist(), hashlib.sha256(original.tobytes()).hexdigest()]
        for original, segment in zip(originals, segments, strict=True)
    ]
    settings = [one.model_dump(mode="json") for one in (plan.settings, plan.inference)]
    return digest([__version__, torch.__version__, plan.tokenizer_hash, settings, images])[:32]


def _find_earlier(note: str) -> tuple[bytes, float] | None:
    """Return the preview and the PSNR of an earlier output with the same samples, unless it has gone.

    Decoding them takes longer than the rest of a small update. The note in the cache only says where that
    preview is, so that a purge leaves no image behind.
    """
    with suppress(ValueError, TypeError, OSError, UserError):
        way, checksum, psnr = json.loads(read_entry(note) or b"")
        uri = Output(storage.follow(note, way)).pictures().get("decoded_back")
        if uri and _hash_sheet(sheet := storage.read_bytes(uri), psnr) == checksum:
            return sheet, psnr
    return None


def _hash_sheet(sheet: bytes, psnr: float) -> str:
    return digest([hashlib.sha256(sheet).hexdigest(), psnr])


def _samples(
    plan: Plan, units: Sequence[Unit[Tar]], receipts: Sequence[Receipt]
) -> Iterator[tuple[Image.Image, SegmentTokens]]:
    """Yield (original image, token segment) pairs from the first tokenised documents of each unit."""
    for unit, receipt in zip(units, receipts, strict=True):
        if not receipt.metadata["schedules"]:
            continue
        with open_table(storage.join(plan.output.uri, receipt.files[0].path)) as parquet:
            batch = next(parquet.iter_batches(SAMPLES, use_threads=False))
        documents = {document.sample_id: document for document in map(from_row, batch.to_pylist())}
        for document, media in plan.documents(unit.payload, Span(0, unit.payload.entry.rows)):
            if tokens := documents.pop(document.sample_id, None):
                images = [s for s in document.segments if isinstance(s, ImageSegment)]
                found = [
                    segment
                    for before, segment in zip((None, *tokens.segments), tokens.segments, strict=False)
                    if segment.kind == "image"
                    and not (plan.settings.read_again and _is_predicted_image(before))
                ]
                for image, segment in zip(images, found, strict=True):
                    yield decode(media[image.member], image.width * image.height), segment
            if not documents:
                break


def _is_predicted_image(segment: SegmentTokens | None) -> bool:
    """Return whether a segment is an image that the model learns to generate, rather than only reads.

    `read_again` inserts a copy after such an image.
    """
    return segment is not None and segment.kind == "image" and segment.loss


def _psnr(one: Image.Image, other: Image.Image) -> float:
    """Return the PSNR in decibels between two 8-bit images, counting at least one grey level of error."""
    difference = np.asarray(one, np.float64) - np.asarray(other, np.float64)
    return 20 * math.log10(255) - 10 * math.log10(max(float(np.mean(difference**2)), 1.0))
