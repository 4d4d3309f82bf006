"""The stage edit/synthetic: make edits from a drop's curated images, for tasks that public data lacks.

The paper builds such a set because public edits are mostly add, remove and replace (section 5.3.1). The
catalogue has one row per planned edit.
"""

from __future__ import annotations

import hashlib
import json
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import cv2
import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import BASE_FIELDS, count_rows
from nextscale.infra.outputs.document import Document, format_id
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.outputs.splits import split_metadata
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.formats.tar_writer import publish_documents
from nextscale.jobs.common.media.images import DecodeError, decode, picture_format
from nextscale.jobs.common.runtime.unit_progress import track
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.catalogue import CATALOGUE, kept_rows, read_parts
from nextscale.jobs.curate.documents import drawing_document
from nextscale.jobs.curate.edit.operations.cutouts import make_cutout_edit
from nextscale.jobs.curate.edit.operations.made import CannotEditError, Made
from nextscale.jobs.curate.edit.operations.material import Material, read_materials
from nextscale.jobs.curate.edit.operations.plan import Planned, edit_rng, plan_edits
from nextscale.jobs.curate.edit.operations.whole import make_whole_edit
from nextscale.jobs.curate.edit.pairs import measure_pair, working_copy
from nextscale.jobs.curate.edit.quotas import Quota
from nextscale.jobs.curate.edit.score import FAMILY, edit_id
from nextscale.jobs.curate.edit.settings import TASKS, SyntheticSettings
from nextscale.jobs.curate.edit.show import show_mixed
from nextscale.jobs.curate.oracle import oracle
from nextscale.jobs.curate.originals import UNIT_BYTES, cut, tar_units
from nextscale.jobs.curate.sharing import commit_documents, open_output

ROWS_SCHEMA = pa.schema(
    [
        *BASE_FIELDS,
        ("subset", pa.string()),
        ("task", pa.string()),
        ("maker", pa.string()),
        ("parents", pa.list_(pa.string())),  # sample ids, 16 hex digits
        ("instruction", pa.string()),
        ("width", pa.int32()),
        ("height", pa.int32()),
        ("changed", pa.float64()),  # fraction of the pixels that differ visibly
    ]
)
"""The schema of the catalogue of synthetic edits, which has one row per planned edit."""

Row = dict[str, Any]
Pair = tuple[Document, Media]


def run(spec: JobSpec[SyntheticSettings], report: Reporter) -> Manifest:
    """Make synthetic edits from the drop's curated images, and publish them as documents with a catalogue."""
    output = open_output(spec, report)
    folder = only_input(spec, "t2i/captioned")
    work = partial(make_unit, folder=folder, output=output, settings=spec.settings, seed=spec.seed)
    receipts = run_units(output, tar_units(folder), work, report, spec.resources, noun="images")
    made = [file for receipt in receipts for file in receipt.files]
    # Cast back to the schema, because Parquet renames list fields.
    catalogue = read_parts(spec.output, made, ROWS_SCHEMA).cast(ROWS_SCHEMA)
    kept = kept_rows(catalogue)
    tasks, makers = (_counts(catalogue, kept, column) for column in ("task", "maker"))
    target: dict[str, float] = {task: spec.settings.target.get(task, 0.0) for task in TASKS}
    weights = {task: weight for task, weight in target.items() if task in tasks}
    present, whole = sum(weights.values()), sum(target.values())
    quotas = {
        task: Quota(weight / present, tasks[task]["planned"], tasks[task]["kept"])
        for task, weight in weights.items()
    }
    show_mixed(output, report, quotas, [file.path for file in made if file.path.endswith(".tar")])
    for task, figures in tasks.items():
        figures["share"] = round(figures["kept"] / len(kept), 4) if len(kept) else 0.0
        figures["target"] = round(target[task] / whole, 4)
    files = [output.publish_table(CATALOGUE, catalogue), *made]
    return commit_documents(spec, files, count_rows(catalogue), {"tasks": tasks, "makers": makers})


def _counts(catalogue: pa.Table, kept: pa.Table, column: str) -> dict[str, dict[str, Any]]:
    """Count the planned and the kept edits for each value of a column."""
    planned, stayed = Counter(catalogue[column].to_pylist()), Counter(kept[column].to_pylist())
    return {name: {"planned": number, "kept": stayed[name]} for name, number in sorted(planned.items())}


def make_unit(
    unit: Unit[str], folder: str, output: Output, settings: SyntheticSettings, seed: int
) -> Receipt:
    """Plan and make the synthetic edits for one tar of images, and publish their documents and rows."""
    cv2.setNumThreads(1)  # One thread makes sums deterministic, and uses one core per worker.
    materials = read_materials(folder, unit.payload, settings.max_pixels)
    rows: list[Row] = []

    def documents() -> Iterator[Pair]:
        plans = list(plan_edits(materials, settings.synthetic.per_picture, settings.target, seed))
        for planned in track(plans, len(plans)):
            rng = edit_rng(seed, planned.material, planned.task)
            row, document = make_edit(planned, materials, settings, rng)
            rows.append(row)
            if document is not None:
                yield document

    files = []
    parts = cut(documents(), lambda pair: sum(map(len, pair[1].values())), UNIT_BYTES)
    for number, part in enumerate(parts):
        name = f"{unit.name}-{number:03d}" if number else unit.name
        files.append(publish_documents(output, f"data/{name}.tar", part))
    table = pa.Table.from_pylist(rows, schema=ROWS_SCHEMA)
    entry = output.publish_table(f"data/{unit.name}.edits.parquet", table)
    return Receipt(unit=unit.name, files=(entry, *files), counts=count_rows(table))


def make_edit(
    planned: Planned, company: Sequence[Material], settings: SyntheticSettings, rng: random.Random
) -> tuple[Row, Pair | None]:
    """Make a planned edit, and return its catalogue row and its document, which is None if it is rejected."""
    row: Row = {
        "source": planned.source,
        "sample_id": edit_id("", [], planned.source),
        "status": "rejected",
        "subset": "synthetic",
        "task": planned.task,
        "maker": planned.maker,
        "parents": [format_id(planned.material.sample_id)],
    }
    try:
        made = _make(planned, company, settings, rng)
        images = [made.before, made.after]
        before, after = decode(made.before), decode(made.after)
    except (CannotEditError, DecodeError) as error:
        return row | {"reason": error.reason, "detail": error.detail}, None
    assert before.size == after.size, "every edit keeps the size"
    changed = measure_pair(working_copy(before), working_copy(after)).changed
    row |= {
        "sample_id": edit_id(made.instruction, images, planned.source),
        "parents": [format_id(parent) for parent in made.parents],
        "instruction": made.instruction,
        "width": before.width,
        "height": before.height,
        "changed": changed,
    }
    limit = settings.synthetic.min_changed
    if changed < limit:
        detail = f"{changed:.2%} of the pixels, the limit is {limit:.2%}"
        return row | {"reason": "nothing_changed", "detail": detail}, None
    pictures = [
        row | {"format": picture_format(data), "sha256": hashlib.sha256(data).hexdigest()} for data in images
    ]
    metadata = {name: row[name] for name in ("source", "subset", "task", "maker", "parents")}
    metadata["truth"] = json.loads(made.truth) if made.truth else None
    splits = {one.sample_id: one.split for one in (planned.material, *company)}
    metadata |= split_metadata(*(splits[parent] for parent in made.parents))
    document = drawing_document(row["sample_id"], FAMILY, pictures, images, made.instruction, metadata)
    return row | {"status": "kept"}, document


def _make(
    planned: Planned, company: Sequence[Material], settings: SyntheticSettings, rng: random.Random
) -> Made:
    material, task = planned.material, planned.task
    if planned.maker == "cutout":
        return make_cutout_edit(material, task, company, rng, settings)
    if planned.maker == "picture":
        return make_whole_edit(material, task, rng, settings)
    after, instruction, truth = oracle().edit(material.scene, task, rng, material.side)
    return Made(material.data, after, instruction, (material.sample_id,), truth)
