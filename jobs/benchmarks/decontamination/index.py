"""Build `index/<benchmark>`: a table of a benchmark's prompts and its images' perceptual signatures.

With this index, the benchmark's images need not be decoded again for every drop.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pyarrow as pa
from PIL import ImageOps

from nextscale.infra.errors import UserError, one_line
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.benchmarks.decontamination.image_cells import MissingImageError, images_in
from nextscale.jobs.benchmarks.decontamination.images import FIELDS, compute_signature
from nextscale.jobs.benchmarks.decontamination.settings import Dataset, IndexSettings
from nextscale.jobs.benchmarks.prompts import read_prompts
from nextscale.jobs.benchmarks.suite import _dataset_folder, dataset_rows
from nextscale.jobs.common.media.images import DecodeError, decode_reduced
from nextscale.jobs.curate.pictures.measures import SCORE_SIDE

FILE = "data/index.parquet"

_SCHEMA = pa.schema([("item", pa.string()), ("prompt", pa.string()), *FIELDS])
"""The schema of the index, which has a row for each prompt, each image, and each image's mirror image."""

_ONLY_PROMPTS = "set this dataset's `images: false` to compare only prompts"

_Item = tuple[str, str, list[bytes]]
"""One item of a benchmark: its id, its prompt, and the bytes of its image files."""


def run(spec: JobSpec[IndexSettings], report: Reporter) -> Manifest:
    """Build and write the decontamination index of a benchmark's prompts and images.

    Raises:
        UserError: the dataset or one of its images cannot be read, or it has neither prompts nor images.
    """
    dataset, rows, items = spec.settings.dataset, list[dict[str, Any]](), 0
    where = dataset.path if dataset else spec.asset
    for item, prompt, files in _items_from_dataset(dataset) if dataset else _items_from_prompts(spec):
        items += 1
        rows += [{"item": item, "prompt": prompt}] if prompt else []
        for data in files:
            try:
                image, *_ = decode_reduced(data, SCORE_SIDE)
            except DecodeError as error:
                what = f"an image of {item} cannot be used: {error.detail}"
                raise UserError(what, where, "Download it again") from error
            rows += [{"item": item} | compute_signature(one) for one in (image, ImageOps.mirror(image))]
    if not rows:
        raise UserError("has no prompts and no images", where, "Specify a dataset in Parquet or Arrow files")
    report.progress(items, items, "items")
    prompts = sum("prompt" in row for row in rows)
    file = Output(spec.output).publish_table(FILE, pa.Table.from_pylist(rows, _SCHEMA))
    figures = {"prompts": prompts, "images": (len(rows) - prompts) // 2}
    return commit(spec, [file], Counts(total=items, kept=items), figures)


def _items_from_prompts(spec: JobSpec[IndexSettings]) -> Iterator[_Item]:
    ((folder,),) = spec.inputs.values()
    for case in read_prompts(folder).cases:
        yield case.id, case.prompt, [storage.read_bytes(storage.join(folder, one)) for one in case.pictures]


def _items_from_dataset(dataset: Dataset) -> Iterator[_Item]:
    column, number, has_images = dataset.text_column, -1, False
    try:
        folder = _dataset_folder(dataset.path)
        for number, row in enumerate(dataset_rows(str(folder))):
            if column and column not in row:
                fix = f"Set `text_column` to null or one of {', '.join(row)}"
                raise UserError(f"has no column {column!r}", dataset.path, fix)
            files = images_in(row, folder) if dataset.images else []
            has_images |= bool(files)
            yield f"row {number}", str(row[column] or "") if column else "", files
    except MissingImageError as error:
        what = printable(f"row {number} names the image {str(error)[:200]!r}, which is not in its folder")
        fix = f"Name a folder that has it at this relative path, or {_ONLY_PROMPTS}"
        raise UserError(what, dataset.path, fix) from error
    except (OSError, ValueError) as error:
        what = f"cannot be read ({type(error).__name__}: {one_line(error)})"
        raise UserError(what, dataset.path, "Download the dataset, and specify its folder") from error
    if dataset.images and number >= 0 and not has_images:
        fix = f"Use a copy with images as bytes, base64 or relative paths, or {_ONLY_PROMPTS}"
        raise UserError("no column has images", dataset.path, fix)
