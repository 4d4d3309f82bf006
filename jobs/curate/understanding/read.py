"""The stage understanding/read: run OCR on every curated image of a drop. It rejects nothing.

The optical character recognition (OCR) uses RapidOCR, which runs PP-OCR's small models on ONNX.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.out_of_memory import explain_out_of_memory
from nextscale.infra.job import JobSpec, Resources, commit, only_input
from nextscale.infra.outputs.catalogue import BASE_FIELDS, Counts, count_rows
from nextscale.infra.outputs.document import ImageSegment
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import first_picture
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.runtime.decoding import AnyImage, LazyImage, prepare_ahead
from nextscale.jobs.common.runtime.earlier import ROW_RANGES, Earlier, Row, earlier_row_ranges, key_of
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.runtime.unit_progress import count_reused, track
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.catalogue import CATALOGUE, read_parts
from nextscale.jobs.curate.originals import tar_units
from nextscale.jobs.curate.understanding.settings import ReadTextSettings

_CUDA = "CUDAExecutionProvider"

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
    """Run OCR on every curated image of the drop, and publish a catalogue of the recognised texts."""
    output = Output(spec.output)
    folder = only_input(spec, "t2i/captioned")
    units = tar_units(folder)
    resources = _resources(spec, report)
    arguments = (output, folder, resources.gpus != 0, earlier_row_ranges(spec.earlier))
    receipts = run_units(output, units, Reader, report, resources, arguments=arguments, noun="images")
    files = [file for receipt in receipts for file in receipt.files]
    catalogue = read_parts(spec.output, files, _SCHEMA)
    with_text = sum(number > 0 for number in catalogue["characters"].to_pylist())
    entry = output.publish_table(CATALOGUE, catalogue)
    return commit(spec, [entry, *files], count_rows(catalogue), {"pictures_with_text": with_text})


def _resources(spec: JobSpec[ReadTextSettings], report: Reporter) -> Resources:
    """Choose the resources for OCR workers, reserving GPUs only if the installed onnxruntime can use them."""
    inference = spec.inference
    if inference.wants_gpu and _can_use_gpu():
        return Resources(workers=inference.workers, gpus=inference.gpus, stage=spec.resources.stage)
    if inference.wants_gpu:
        report.log("OCR runs on CPUs and reserves no GPU; for GPUs, replace onnxruntime with onnxruntime-gpu")
    return spec.resources.model_copy(update={"workers": spec.resources.workers or inference.workers})


def _can_use_gpu() -> bool:
    import onnxruntime  # type: ignore[import-untyped]

    return _CUDA in onnxruntime.get_available_providers()


class Reader:
    """A worker that loads the OCR models once, and recognises the text in the images of each tar."""

    def __init__(
        self, output: Output, folder: str, on_gpu: bool = False, earlier: Earlier[list[Row]] | None = None
    ) -> None:
        self._output, self._folder, self._earlier = output, folder, earlier
        self._recognise = keep_loaded(("OCR", on_gpu), partial(Recogniser, on_gpu))

    def __call__(self, unit: Unit[str]) -> Receipt:
        """Run OCR on the images of one tar, and publish the results as `data/<unit>.text.parquet`."""
        rows: list[Row] = []
        missing: list[Row] = []
        ranges = []

        def unread() -> Iterator[LazyImage]:
            for document, media in track(CuratedTar(self._folder, unit.payload)):
                image = next(one for one in document.segments if isinstance(one, ImageSegment))
                ranges.append([key := key_of(image.sha256), len(rows), 1])
                earlier = self._earlier.get(key) if self._earlier else None
                own = {"sample_id": document.sample_id, "source": document.metadata["source"]}
                rows.append((earlier[0] if earlier else {}) | own | {"status": "kept", "unit": unit.name})
                if not earlier:
                    missing.append(rows[-1])
                    yield LazyImage(partial(first_picture, document, dict(media)), image.width * image.height)

        for row, found in zip(missing, list(self._recognise.read(unread())), strict=True):
            row.update(found_text=found.text, characters=found.characters)
            row.update(confidence=found.confidence, area=found.area)
        count_reused(len(rows) - len(missing))
        table = pa.Table.from_pylist(rows, schema=_SCHEMA)
        entry = self._output.publish_table(f"data/{unit.name}.text.parquet", table)
        counts = Counts(total=len(rows), kept=len(rows))
        return Receipt(unit=unit.name, files=(entry,), counts=counts, metadata={ROW_RANGES: ranges})


MAX_SIDE = 1600
"""The maximum side length, in pixels, of an image for OCR. Larger images are scaled down first."""

_AHEAD = 4


@dataclass(frozen=True)
class FoundText:
    """The OCR result for an image: its lines of text, their mean confidence and the area fraction they cover.

    The lines are ordered from top to bottom.
    """

    text: str
    confidence: float
    area: float
    boxes: tuple[tuple[float, float, float, float], ...] = ()
    """The left, top, right and bottom of each line of text, as fractions of the image's width and height."""

    @property
    def characters(self) -> int:
        """The number of letters and digits in the text, in any script.

        Punctuation is not counted, because in drawings it is often all that OCR recognises.
        """
        return sum(character.isalnum() for character in self.text)


class Recogniser:
    """An OCR engine based on RapidOCR. It uses one thread, so that an image always gives the same text."""

    def __init__(self, on_gpu: bool = False) -> None:
        """Load the OCR models. They go on a GPU only if `on_gpu` is set and onnxruntime was built for CUDA.

        Raises:
            UserError: onnxruntime was built for CUDA but cannot start it, or memory ran out.
        """
        from rapidocr import RapidOCR

        self._on_gpu = on_gpu and _can_use_gpu()
        engine: dict[str, Any] = {"intra_op_num_threads": 1, "inter_op_num_threads": 1}
        if self._on_gpu:
            import torch  # noqa: F401  (loads CUDA's and cuDNN's libraries, which onnxruntime would not find)

            # By default, cuDNN searches for an algorithm for each new line width, which is slower than a CPU.
            engine |= {"use_cuda": True, "cuda_ep_cfg.cudnn_conv_algo_search": "DEFAULT"}
        params = {f"EngineConfig.onnxruntime.{name}": value for name, value in engine.items()}
        with self._memory():
            self._read: Any = RapidOCR(params={"Global.log_level": "error", **params})
        if self._on_gpu:
            self._require_cuda()

    def _require_cuda(self) -> None:
        """Raise a `UserError` if CUDA did not start, because onnxruntime would silently use one CPU core."""
        self(Image.new("RGB", (32, 32)))  # The first call loads the detector.
        if _CUDA not in self._read.text_det.session.session.get_providers():
            fix = "Install the onnxruntime-gpu for this version of CUDA, or onnxruntime to run OCR on CPUs"
            raise UserError("onnxruntime-gpu cannot start CUDA", "OCR", fix)

    def __call__(self, picture: Image.Image) -> FoundText:
        """Recognise the text in an RGB image. The result is empty if the image has no text."""
        with self._memory():
            return self._text_in(_downscale(picture))

    def read(self, images: Iterable[AnyImage]) -> Iterator[FoundText]:
        """Yield the recognised text of each image, while the next images are decoded in the background."""
        with self._memory():
            yield from map(self._text_in, prepare_ahead(images, _downscale, _AHEAD, self._on_gpu))

    def _memory(self) -> AbstractContextManager[None]:
        where, fix = ("gpus_per_worker", "Raise it") if self._on_gpu else ("workers", "Lower it")
        fix += ", then run again: finished work is kept"
        return explain_out_of_memory("there is too little memory for OCR", f"inference.{where}", fix)

    def _text_in(self, small: Image.Image) -> FoundText:
        result: Any = self._read(np.ascontiguousarray(np.asarray(small)[:, :, ::-1]))
        if not result.txts:
            return FoundText("", 0.0, 0.0)
        area = sum(map(_area, result.boxes)) / (small.width * small.height)
        lines = "\n".join(line.strip() for line in result.txts if line.strip())
        corners = (corners_42 / small.size for corners_42 in result.boxes)
        boxes = tuple((*one.min(0).tolist(), *one.max(0).tolist()) for one in corners)
        return FoundText(lines, float(np.mean(result.scores)), min(1.0, float(area)), boxes)


def _downscale(image: Image.Image) -> Image.Image:
    small = image.copy()
    small.thumbnail((MAX_SIDE, MAX_SIDE))
    return small


def _area(corners_42: npt.NDArray[np.float32]) -> float:
    """Return the area of a quadrilateral, by the shoelace formula."""
    x, y = corners_42[:, 0], corners_42[:, 1]
    return float(abs(np.dot(x, np.roll(y, 1)) - np.dot(y, np.roll(x, 1))) / 2)
