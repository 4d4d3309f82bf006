"""understanding/read: read the text in every curated picture of a drop, tar by tar. Rejects nothing.

Text is found by optical character recognition (RapidOCR: PP-OCR's small models on ONNX).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
from PIL import Image

from nextscale.infra.catalogue import BASE_FIELDS, Counts, count_rows
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import CATALOGUE, read_parts
from nextscale.jobs.curate.originals import tar_units
from nextscale.jobs.curate.understanding.settings import ReadTextSettings
from nextscale.jobs.formats.curated_tars import first_picture, iter_unit
from nextscale.jobs.runtime.units import Unit, run_units

_SCHEMA = pa.schema(
    [
        *BASE_FIELDS,
        ("unit", pa.string()),
        ("found_text", pa.string()),
        ("characters", pa.int64()),
        ("confidence", pa.float64()),
        ("area", pa.float64()),
    ]
)


def run(spec: JobSpec[ReadTextSettings], report: Reporter) -> Manifest:
    """Read the text in every picture of the drop."""
    output = Output(spec.output)
    folder = only_input(spec, "t2i/captioned")
    units = tar_units(folder)
    receipts = run_units(
        output, units, Reader, report, spec.resources, arguments=(output, folder), noun="pictures"
    )
    files = [file for receipt in receipts for file in receipt.files]
    catalogue = read_parts(spec.output, files, _SCHEMA)
    with_text = sum(number > 0 for number in catalogue["characters"].to_pylist())
    entry = output.publish_table(CATALOGUE, catalogue)
    return commit(spec, [entry, *files], count_rows(catalogue), {"pictures_with_text": with_text})


class Reader:
    """A worker that loads the recogniser once and then reads tar after tar."""

    def __init__(self, output: Output, folder: str) -> None:
        self._output, self._folder = output, folder
        self._recognise = Recogniser()

    def __call__(self, unit: Unit[str]) -> Receipt:
        """Publish `data/<unit>.text.parquet`."""
        rows = []
        for document, media in iter_unit(self._folder, unit.payload):
            found = self._recognise(first_picture(document, media))
            row = {
                "sample_id": document.sample_id,
                "source": document.metadata["source"],
                "status": "kept",
                "unit": unit.name,
                "found_text": found.text,
                "characters": found.characters,
                "confidence": found.confidence,
                "area": found.area,
            }
            rows.append(row)
        table = pa.Table.from_pylist(rows, schema=_SCHEMA)
        entry = self._output.publish_table(f"data/{unit.name}.text.parquet", table)
        return Receipt(unit=unit.name, files=(entry,), counts=Counts(total=len(rows), kept=len(rows)))


MAX_SIDE = 1600
"""Pixels; larger pictures are scaled down before they are read."""


@dataclass(frozen=True)
class FoundText:
    """Lines of text from top to bottom, the mean confidence in them, and their share of the picture."""

    text: str
    confidence: float
    area: float
    boxes: tuple[tuple[float, float, float, float], ...] = ()
    """Left, top, right and bottom of each line, as shares of the picture."""

    @property
    def characters(self) -> int:
        """Number of letters and digits, in any script: in drawings often only punctuation is recognised."""
        return sum(character.isalnum() for character in self.text)


class Recogniser:
    """Loads its models once; uses one thread, so that the same picture always gives the same text."""

    def __init__(self) -> None:
        from rapidocr import RapidOCR

        self._read = RapidOCR(
            params={
                "Global.log_level": "error",
                "EngineConfig.onnxruntime.intra_op_num_threads": 1,
                "EngineConfig.onnxruntime.inter_op_num_threads": 1,
            }
        )

    def __call__(self, picture: Image.Image) -> FoundText:
        """The text in an RGB picture; empty if there is none."""
        small = picture.copy()
        small.thumbnail((MAX_SIDE, MAX_SIDE))
        result: Any = self._read(np.ascontiguousarray(np.asarray(small)[:, :, ::-1]))
        if not result.txts:
            return FoundText("", 0.0, 0.0)
        area = sum(map(_area, result.boxes)) / (small.width * small.height)
        lines = "\n".join(line.strip() for line in result.txts if line.strip())
        corners = (corners_42 / small.size for corners_42 in result.boxes)
        boxes = tuple((*one.min(0).tolist(), *one.max(0).tolist()) for one in corners)
        return FoundText(lines, float(np.mean(result.scores)), min(1.0, float(area)), boxes)


def _area(corners_42: npt.NDArray[np.float32]) -> float:
    """The area of a quadrilateral, by the shoelace formula."""
    x, y = corners_42[:, 0], corners_42[:, 1]
    return float(abs(np.dot(x, np.roll(y, 1)) - np.dot(y, np.roll(x, 1))) / 2)
