"""Evaluate the tokenizer's three training stages on held-out images, at each level (paper 6.6, Table 12).

Each pair of a stage and a level is one work unit. Images are measured one at a time, so that no metric
depends on the batch size.

Shapes: 1 image, 3 channels, H W pixels, N tokens.
"""

from __future__ import annotations

import dataclasses
import io
from collections.abc import Mapping
from functools import cached_property
from typing import Any

import pyarrow as pa
from PIL import Image
from torch import nn

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.common.charts.sheets import reconstruction_grid
from nextscale.jobs.common.charts.style import encode_png
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.tokenize.tokenizer.dataset import (
    Pictures,
    find_first_images,
    hold_out_images,
    list_curated_folders,
)
from nextscale.jobs.tokenize.tokenizer.metrics import ALL, ReconstructionMetrics, load_judges, reconstruct
from nextscale.jobs.tokenize.tokenizer.perceptual import Lpips
from nextscale.jobs.tokenize.tokenizer.settings import TokenizerEvaluationSettings
from nextscale.model.images.tensors import to_images
from nextscale.model.inference.garbling import is_garbled

STAGES = ("pixel", "joint", "decoder")
"""The names of the tokenizer's training stages, in order."""

SHOWN = 8
"""The number of images shown in a grid of reconstructions."""

QUALITY_SCHEMA = pa.schema(
    [
        ("stage", pa.string()),
        ("level", pa.string()),
        ("schedule", pa.string()),  # `all` in the row that aggregates all schedules
        ("pictures", pa.int64()),
        ("psnr", pa.float64()),
        ("ssim", pa.float64()),
        ("lpips", pa.float64()),
        ("rfid", pa.float64()),
        ("codebook_use", pa.float64()),
        ("dead_codes", pa.int64()),
        ("perplexity", pa.float64()),
    ]
)

Row = dict[str, Any]


def run(spec: JobSpec[TokenizerEvaluationSettings], report: Reporter) -> Manifest:
    """Measure the reconstruction quality of each input tokenizer stage at each level, on held-out images.

    Raises:
        UserError: no images are held out, a tokenizer's stride differs from a level's cell size, or the
            weights for LPIPS or rFID are not available.
    """
    output = Output(spec.output)
    assessment = _Assessment(spec, output, report)
    with Runner.of(spec).one_at_a_time():
        receipts = assessment.measure()
    rows: list[Row] = [row for receipt in receipts.values() for row in receipt.metadata["rows"]]
    quality = output.publish_table("data/quality.parquet", pa.Table.from_pylist(rows, schema=QUALITY_SCHEMA))
    assessment.show(receipts)
    overall = [row for row in rows if row["schedule"] == ALL]
    bars = {f"{row['stage']}, level {row['level']}": row["psnr"] for row in overall}
    output.picture("psnr", bar_chart(bars, "PSNR on held-out images", "decibels"))
    for name, uri in output.pictures().items():
        report.picture(name, uri)
    figures: dict[str, dict[str, Row]] = {stage: {} for stage in assessment.stages}
    for row in overall:
        figures[row["stage"]][row["level"]] = {name: row[name] for name in QUALITY_SCHEMA.names[3:]}
        if spec.settings.min_psnr is not None:
            garbled = receipts[f"{row['level']}-{row['stage']}"].metadata.get("garbled", 0)
            figures[row["stage"]][row["level"]]["garbled"] = garbled
    files = (quality, *(file for receipt in receipts.values() for file in receipt.files))
    return commit(spec, files, assessment.counts, figures)


class _Assessment:
    """An evaluation of the tokenizer's stages on the held-out images, at every level."""

    def __init__(self, spec: JobSpec[TokenizerEvaluationSettings], output: Output, report: Reporter) -> None:
        self._spec, self._settings, self._output, self._report = spec, spec.settings, output, report
        self._runner = Runner.of(spec)
        self._device = self._runner.device
        levels = {name: level.schedules() for name, level in self._settings.levels.items()}
        # Sort the levels by resolution, regardless of their order in the recipe.
        self._levels = dict(sorted(levels.items(), key=lambda named: named[1][0].tokens))
        self._pictures = Pictures(find_first_images(list_curated_folders(spec.inputs)), self._device)
        _, held_out = hold_out_images(self._pictures.refs)
        self.stages = [stage for stage in STAGES if f"tokenizer/{stage}" in spec.inputs]
        # A pretrained tokenizer has not been trained on any of the images, so all of them can be used.
        if not held_out and "pixel" not in self.stages:
            held_out = list(range(len(self._pictures.refs)))
        self._chosen = held_out[: self._settings.evaluation.pictures]
        beyond = len(held_out) - len(self._chosen)
        rejected = {"beyond_limit": beyond} if beyond else {}
        self.counts = Counts(total=len(held_out), kept=len(self._chosen), rejected=rejected)

    def measure(self) -> dict[str, Receipt]:
        """Run the work units that earlier runs did not finish, and return all receipts keyed by unit name."""
        if not self._chosen:
            raise UserError("no images are held out", "tokenizer evaluation", "Add images")
        finished = self._output.receipts()
        units = {f"{level}-{stage}": (level, stage) for level in self._levels for stage in self.stages}
        total = len(units) * len(self._chosen)
        for number, (name, (level, stage)) in enumerate(units.items()):
            before = number * len(self._chosen)
            self._report.progress(before, total, "images")
            if name not in finished:
                finished[name] = self._measure_unit(name, level, stage, before, total)
        self._report.progress(total, total, "images")
        return {name: finished[name] for name in units}

    def _measure_unit(self, name: str, level: str, stage: str, before: int, total: int) -> Receipt:
        """Measure one tokenizer stage at one level, and publish a few reconstructions for the preview."""
        (folder,) = self._spec.inputs[f"tokenizer/{stage}"]
        tokenizer = load_tokenizer(folder)
        stride, cell = tokenizer.config.stride, self._settings.levels[level].cell
        if stride != cell:
            raise UserError(
                f"tokenizer with a stride of {stride} pixels, but level {level!r} has cells of {cell}",
                "recipe, tokenizer_evaluation.levels",
                f"Choose levels with cells of {stride}",
            )
        self._runner.prepare_tokenizer(tokenizer)
        metrics = ReconstructionMetrics(tokenizer.config.codebook_size, *self._judges)
        files, garbled = [], 0
        for place, number in enumerate(self._chosen):
            original_13HW, schedule = self._pictures.one(number, self._levels[level])
            decoded_13HW = reconstruct(tokenizer, original_13HW, schedule, metrics)
            garbled += is_garbled(original_13HW, decoded_13HW)
            if place < SHOWN:
                png = encode_png(to_images(decoded_13HW)[0])
                files.append(self._output.publish(f"data/{level}/{stage}/{place}.png", png))
            self._report.progress(before + place + 1, total, "images")
        rows = [
            {"stage": stage, "level": level, "schedule": schedule} | dataclasses.asdict(figures)
            for schedule, figures in metrics.compute().items()
        ]
        counts = Counts(total=len(self._chosen), kept=len(self._chosen))
        receipt = Receipt(
            unit=name, files=tuple(files), counts=counts, metadata={"rows": rows, "garbled": garbled}
        )
        return self._output.finish_unit(receipt)

    @cached_property
    def _judges(self) -> tuple[Lpips | None, nn.Module | None]:
        """The LPIPS and Inception (rFID) networks. Each is None if its metric is turned off."""
        return load_judges(self._settings.evaluation, self._settings.vgg16, self._device)

    def show(self, receipts: Mapping[str, Receipt]) -> None:
        """Publish a grid of reconstructions for each level."""
        for level, schedules in self._levels.items():
            shown = (self._pictures.one(number, schedules)[0] for number in self._chosen[:SHOWN])
            originals = [to_images(original_13HW)[0] for original_13HW in shown]
            decoded = {
                stage: self._read_reconstructions(receipts[f"{level}-{stage}"]) for stage in self.stages
            }
            grid = reconstruction_grid(originals, decoded, title=f"Held-out images, level {level}")
            self._output.picture(f"reconstructions-{level}", grid)

    def _read_reconstructions(self, receipt: Receipt) -> list[Image.Image]:
        places = (storage.join(self._output.uri, file.path) for file in receipt.files)
        return [Image.open(io.BytesIO(storage.read_bytes(place))) for place in places]
