"""The stage edit/mixed: combine the public and synthetic edits of all drops in the target's task ratios.

The catalogue has one row per edit that the inputs kept. Documents are copied unchanged from the inputs' tars.
A work unit reads several tars and writes one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import pyarrow as pa

from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import BASE_FIELDS, Counts, count_rows
from nextscale.infra.outputs.large_tables import merge_sorted
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, Receipt, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.formats.tar_writer import get_known_images, publish_documents
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.catalogue import CATALOGUE, kept_rows, read_catalogue, reject, reject_with_copies
from nextscale.jobs.curate.edit.quotas import Quota, plan_quotas
from nextscale.jobs.curate.edit.settings import EditMixSettings
from nextscale.jobs.curate.edit.show import show_mixed
from nextscale.jobs.curate.originals import cut
from nextscale.jobs.curate.quotas import choose
from nextscale.jobs.curate.sharing import commit_documents, open_output

UNIT_BYTES = 256 << 20
"""The maximum total size of the tars that a unit reads and merges. A single tar may exceed it."""

_TARGET_UNITS, _MIN_UNIT_EDITS = 16, 48
"""A small dataset is still cut into up to about 16 tars, because extraction gives each tar to one worker."""

_SCHEMA = pa.schema(
    [
        *BASE_FIELDS,
        ("task", pa.string()),
        ("subset", pa.string()),
        ("made_by", pa.string()),
        ("folder", pa.int32()),
    ]
)


@dataclass(frozen=True)
class Copy:
    """The payload of a copying unit: a group of tars in an input folder, and the sample ids to copy."""

    folder: str
    paths: tuple[str, ...]
    samples: frozenset[int]


def run(spec: JobSpec[EditMixSettings], report: Reporter) -> Manifest:
    """Sample edits so that their tasks match the target weights, and copy their documents to new tars."""
    folders = [(key, folder) for key, places in sorted(spec.inputs.items()) for folder in places]
    found = _read(folders)
    catalogue = reject_with_copies(found, [None] * len(found), [None] * len(found))
    available = Counter(kept_rows(catalogue)["task"].to_pylist())
    quotas = plan_quotas(available, spec.settings.target, spec.settings.met)
    catalogue = _reject_beyond(catalogue, quotas, spec.seed)
    kept = kept_rows(catalogue)
    output = open_output(spec, report)
    work = partial(copy_unit, output=output)
    receipts = run_units(output, _plan(folders, kept), work, report, spec.resources, noun="edits read")
    copied = [file for receipt in receipts for file in receipt.files]
    show_mixed(output, report, quotas, [file.path for file in copied])
    files = [output.publish_table(CATALOGUE, catalogue.drop_columns(["folder"])), *copied]
    return commit_documents(spec, files, count_rows(catalogue), _summarise_tasks(kept, quotas))


def copy_unit(unit: Unit[Copy], output: Output) -> Receipt:
    """Copy the chosen documents from a unit's input tars to one new tar. Write no tar if none is chosen."""
    copy, images = unit.payload, get_known_images(output)
    documents = [
        (document, images.find_media(document) or dict(media))
        for path in copy.paths
        for document, media in CuratedTar(copy.folder, path)
        if document.sample_id in copy.samples
    ]
    number = len(documents)
    files: tuple[FileEntry, ...] = ()
    if documents:
        files = (publish_documents(output, f"data/{unit.name}.tar", documents),)
    return Receipt(unit=unit.name, files=files, counts=Counts(total=number, kept=number))


def _read(folders: list[tuple[str, str]]) -> pa.Table:
    """Read the kept edits of all inputs into one table, with the index of each edit's input in `folder`."""
    tables = [_SCHEMA.empty_table()]
    for number, (key, folder) in enumerate(folders):
        rows = kept_rows(read_catalogue(folder))
        columns = {name: rows[name] for name in ("sample_id", "source", "status", "reason", "detail", "task")}
        subset = rows["subset"] if "subset" in rows.column_names else [key] * len(rows)
        added = {"subset": subset, "made_by": [key] * len(rows), "folder": [number] * len(rows)}
        tables.append(pa.table(columns | added).cast(_SCHEMA))
    return merge_sorted(tables, "folder", "source")


def _reject_beyond(catalogue: pa.Table, quotas: Mapping[str, Quota], seed: int) -> pa.Table:
    """Reject a random selection of edits as `over_quota`, so that no task exceeds its quota."""
    ids, tasks = catalogue["sample_id"].to_pylist(), catalogue["task"].to_pylist()
    reasons, details = catalogue["reason"].to_pylist(), catalogue["detail"].to_pylist()
    rows = [row for row, reason in enumerate(reasons) if reason is None]
    limits = {task: quota.quota for task, quota in quotas.items()}
    chosen = choose([ids[row] for row in rows], [tasks[row] for row in rows], limits, seed)
    for row, keep in zip(rows, chosen, strict=True):
        if not keep:
            quota = quotas[tasks[row]]
            reasons[row] = "over_quota"
            details[row] = f"{tasks[row]}: {quota.available}, the quota is {quota.quota}"
    return reject(catalogue, reasons, details).sort_by("source")


def _plan(folders: list[tuple[str, str]], kept: pa.Table) -> list[Unit[Copy]]:
    """Group the inputs' tars into work units that copy the chosen edits, in order."""
    samples: dict[int, set[int]] = {}
    for number, sample in zip(kept["folder"].to_pylist(), kept["sample_id"].to_pylist(), strict=True):
        samples.setdefault(number, set()).add(sample)
    units: list[Unit[Copy]] = []
    for number, chosen in sorted(samples.items()):
        folder = folders[number][1]
        tars = [file for file in read_manifest(folder).files if file.path.endswith(".tar")]
        most = max(_MIN_UNIT_EDITS, sum(file.rows for file in tars) // _TARGET_UNITS)
        by_bytes = cut(tars, lambda file: file.bytes, UNIT_BYTES)
        for part in (one for some in by_bytes for one in cut(some, lambda file: file.rows, most)):
            copy = Copy(folder, tuple(file.path for file in part), frozenset(chosen))
            units.append(Unit(f"{len(units):06d}", copy, max(1, sum(file.rows for file in part))))
    return units


def _summarise_tasks(kept: pa.Table, quotas: Mapping[str, Quota]) -> dict[str, Any]:
    """Build the manifest's statistics: each task's quota and kept edits, and the tasks that fall short."""
    total = len(kept)
    return {
        "tasks": {
            task: {
                "available": quota.available,
                "quota": quota.quota,
                "kept": quota.kept,
                "share": round(quota.kept / total, 4) if total else 0.0,
                "target": round(quota.target, 4),
            }
            for task, quota in quotas.items()
        },
        "short_of_target": [task for task, quota in quotas.items() if quota.is_short],
        "made_by": dict(sorted(Counter(kept["made_by"].to_pylist()).items())),
    }
