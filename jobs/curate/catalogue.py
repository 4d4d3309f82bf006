"""Read, update and publish catalogues: the tables in which curation stages record each record's outcome.

`data/catalogue.parquet` has one row per input record of the stage, sorted by source. `data/earlier.parquet`
carries forward the rows that earlier stages rejected, with a column `stage`, so that the last stage can
account for every record of the drop from its own inputs.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Hashable, Iterable, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import BASE_FIELDS, PLUGIN_FAILED, SOURCE_CHANGED
from nextscale.infra.outputs.catalogue import CATALOGUE as CATALOGUE
from nextscale.infra.outputs.large_tables import merge_sorted
from nextscale.infra.outputs.manifest import FileEntry, Output, open_table, read_manifest, read_table
from nextscale.jobs.common.runtime.attempts import UNEXPECTED, WORKER_DIED
from nextscale.jobs.common.vlm.answer_monitor import excerpt
from nextscale.jobs.common.vlm.question import Reply
from nextscale.jobs.common.vlm.transcript import REPLIES
from nextscale.jobs.ingest.sources.listings.changed_files import CHANGED_DETAIL
from nextscale.jobs.ingest.sources.shards import publish_shards, read_shards

EARLIER = "data/earlier.parquet"

ERRORED = frozenset(
    {"vlm_unreachable", "not_fetched", WORKER_DIED, UNEXPECTED, PLUGIN_FAILED, SOURCE_CHANGED}
)
"""The reasons that give a record the status `errored`. The record is not at fault, so a retry may succeed."""

CHANGED_OUTCOME = {"status": "errored", "reason": SOURCE_CHANGED, "detail": CHANGED_DETAIL}
"""The status, reason and detail of a record whose file changed or vanished after it was measured."""


def read_catalogue(folder: str) -> pa.Table:
    """Read the catalogue from the output folder of a finished curation stage."""
    return read_table(storage.join(folder, CATALOGUE))


def kept_rows(catalogue: pa.Table) -> pa.Table:
    """Return the rows of a catalogue whose status is `kept`."""
    is_kept = pc.equal(catalogue["status"], "kept")
    return catalogue if pc.all(is_kept).as_py() else catalogue.filter(is_kept)


def rejected_before(folder: str) -> pa.Table:
    """Read the rows that a finished stage or any earlier stage did not keep, with a column `stage`."""
    manifest = read_manifest(folder)
    with open_table(storage.join(folder, CATALOGUE)) as file:
        # Few rows are rejected, so the others are dropped batch by batch and never fill the memory.
        batches = file.iter_batches(4096, use_threads=False)
        rows = [one.filter(pc.not_equal(one["status"], "kept")) for one in batches]
        own = with_stage(pa.Table.from_batches(rows, file.schema_arrow).combine_chunks(), manifest.asset)
    if EARLIER not in manifest.paths(".parquet"):
        return own
    earlier = read_table(storage.join(folder, EARLIER))
    return merge([own, earlier])


def with_stage(table: pa.Table, asset: str) -> pa.Table:
    """Append the column `stage`, filled with the last part of the asset's name, such as `filtered`."""
    name = asset.rsplit("/", 1)[-1]
    return table.append_column("stage", pa.array([name] * len(table), pa.string()))


def merge(tables: Iterable[pa.Table]) -> pa.Table:
    """Concatenate tables and sort the rows by source. Columns that a table lacks are filled with nulls."""
    return merge_sorted(tables, "source")


def set_column(table: pa.Table, name: str, values: Collection[Any], type_: pa.DataType) -> pa.Table:
    """Return the table with the named column replaced, or appended if the table has no such column."""
    column = pa.array(values, type_)
    index = table.schema.get_field_index(name)
    if index < 0:
        return table.append_column(name, column)
    return table.set_column(index, name, column)


def drop_empty_columns(table: pa.Table, names: Iterable[str]) -> pa.Table:
    """Return the table without each of the named columns that has only nulls."""
    return table.drop_columns([name for name in names if table[name].null_count == len(table)])


def reject(table: pa.Table, reasons: list[str | None], details: list[str | None]) -> pa.Table:
    """Set the columns `status`, `reason` and `detail` of every row from the given reasons and details.

    A row is `kept` if its reason is None, `errored` if its reason is in `ERRORED`, and `rejected` otherwise.
    """
    status = ["errored" if r in ERRORED else "rejected" if r else "kept" for r in reasons]
    table = set_column(table, "status", status, pa.string())
    table = set_column(table, "reason", list(reasons), pa.string())
    return set_column(table, "detail", list(details), pa.string())


def mark_changed(table: pa.Table, sources: Container[str]) -> pa.Table:
    """Mark the named records as errored with the reason `source_changed`, and leave other rows unchanged."""
    is_changed = [source in sources for source in table["source"].to_pylist()]
    for name, value in CHANGED_OUTCOME.items() if any(is_changed) else ():
        pairs = zip(table[name].to_pylist(), is_changed, strict=True)
        table = set_column(table, name, [value if changed else old for old, changed in pairs], pa.string())
    return table


def list_changed(table: pa.Table) -> set[str]:
    """Return the names of the catalogue's records whose files changed during the run."""
    return set(table.filter(pc.equal(table["reason"], SOURCE_CHANGED))["source"].to_pylist())


def reject_with_copies(table: pa.Table, reasons: list[str | None], details: list[str | None]) -> pa.Table:
    """Apply the rejection reasons as `reject` does, and also reject exact duplicates among the other rows.

    A row is an exact duplicate if an earlier kept row has the same sample id.
    """
    ids, sources = table["sample_id"].to_pylist(), table["source"].to_pylist()
    left = [row for row, reason in enumerate(reasons) if reason is None]
    for row, first in zip(left, exact_duplicates([ids[row] for row in left]), strict=True):
        if first is not None:
            reasons[row], details[row] = "exact_duplicate", f"of {sources[left[first]]}"
    return reject(table, reasons, details)


def read_parts(
    folder: str, files: Iterable[FileEntry], schema: pa.Schema, *, only_usable: bool = False
) -> pa.Table:
    """Read the Parquet files among `files` into one table with the schema's columns, sorted by source.

    Files that store a VLM's replies are skipped. A column that none of the files has is left out. With
    `only_usable`, the rows that have a `reason` are left out too.
    """
    paths = [one.path for one in files if one.path.endswith(".parquet") and not one.path.startswith(REPLIES)]
    tables = (read_table(storage.join(folder, path), schema.names) for path in paths)
    if only_usable:
        tables = (one.filter(one["reason"].is_null()) for one in tables)
    return merge(tables if paths else [schema.empty_table()])


def unanswered(reply: Reply[Any]) -> dict[str, str]:
    """Return the status, reason and detail for a record about which the VLM gave no usable answer."""
    if reply.problem == "unreachable":
        return {"status": "errored", "reason": "vlm_unreachable", "detail": f"{reply.attempts} attempts"}
    said = excerpt(reply.raw[-1]) if reply.raw and reply.raw[-1] else ""
    detail = ": ".join(filter(None, (reply.detail, said)))
    return {"status": "rejected", "reason": f"vlm_{reply.problem}"} | ({"detail": detail} if detail else {})


def in_order(table: pa.Table, without: Sequence[str] = ()) -> pa.Table:
    """Move the base columns of a catalogue to the front, and remove the columns named in `without`."""
    base = [field.name for field in BASE_FIELDS]
    return table.select([*base, *(name for name in table.column_names if name not in (*base, *without))])


def publish_stage(output: Output, catalogue: pa.Table, folder: str) -> list[FileEntry]:
    """Publish a stage's catalogue, with the earlier rejections and the shard list from its input `folder`."""
    return [
        output.publish_table(CATALOGUE, catalogue),
        output.publish_table(EARLIER, rejected_before(folder)),
        publish_shards(output, read_shards(folder)),
    ]


def exact_duplicates(keys: Sequence[Hashable]) -> list[int | None]:
    """Return, for each key, the index of its first occurrence, or None if this is the first occurrence."""
    first: dict[Hashable, int] = {}
    found = [first.setdefault(key, number) for number, key in enumerate(keys)]
    return [None if position == number else position for number, position in enumerate(found)]


def quantiles(column: Any) -> dict[str, float]:
    """Return a column's minimum, 10th percentile, median, 90th percentile and maximum, or {} if empty."""
    if not len(column):
        return {}
    values = np.asarray(column.to_numpy(), np.float64)
    names = {"min": 0.0, "p10": 0.1, "median": 0.5, "p90": 0.9, "max": 1.0}
    return {name: round(float(np.quantile(values, q)), 4) for name, q in names.items()}
