"""Last step: collect a bucket of packs from all units that split token files, and write the pack files."""

from __future__ import annotations

from itertools import pairwise

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.manifest import Receipt
from nextscale.jobs.formats.schemas import PACKS_SCHEMA
from nextscale.jobs.pack.exchange import read_chunks
from nextscale.jobs.pack.records import Cost, Floats, Ints
from nextscale.jobs.pack.split import MOVED_SCHEMA, decode_rows
from nextscale.jobs.pack.steps import Context, receipt, unit_name
from nextscale.jobs.runtime.units import Unit

FILE_PACKS = 256
"""Packs per file."""
GROUP_PACKS = 16
"""Packs per Parquet row group, which is what a reader holds in memory."""
BUCKET_TOKENS = 64_000_000
"""Tokens per bucket, and so in memory: about half a gigabyte."""


def bucket_packs(max_tokens: int) -> int:
    """Packs per bucket: whole files, as many as `BUCKET_TOKENS` allows."""
    return FILE_PACKS * max(1, BUCKET_TOKENS // (max_tokens * FILE_PACKS))


def write(unit: Unit[int], context: Context, buckets: int, packs: int, schema: pa.Schema) -> Receipt:
    """Publish the pack files of a bucket, with the metadata of `schema`.

    Packs from number `packs` on are held out and have files of their own.
    """
    rows = _read_bucket(context, unit.payload, buckets)
    numbers = rows["pack"].to_numpy()
    files, held_out = numbers // FILE_PACKS, numbers >= packs
    starts = np.flatnonzero(np.diff(2 * files + held_out, prepend=-1)).tolist()
    entries = []
    for start, end in pairwise([*starts, len(rows)]):
        table = to_packs(rows.slice(start, end - start), context.cost)
        table = table.replace_schema_metadata(schema.metadata)
        path = f"data/{unit_name('held-out' if held_out[start] else 'packs', files[start])}.parquet"
        entries.append(context.output.publish_table(path, table, GROUP_PACKS))
    return receipt(unit.name, *entries)


def to_packs(rows: pa.Table, cost: Cost) -> pa.Table:
    """Rows in the order of their packs, as a table of PACKS_SCHEMA."""
    numbers, starts = np.unique(rows["pack"].to_numpy(), return_index=True)
    fields = list(PACKS_SCHEMA.field("documents").type.value_type)
    columns = [rows[field.name].combine_chunks() for field in fields]
    documents = pa.StructArray.from_arrays(columns, fields=fields)
    tokens: Ints = rows["tokens"].to_numpy().astype(np.int64)
    costs: Floats = cost.of(tokens, rows["pairs"].to_numpy())
    arrays = [
        pa.array(numbers, pa.int32()),
        pa.ListArray.from_arrays(pa.array([*starts, len(rows)], pa.int32()), documents),
        pa.array(np.add.reduceat(tokens, starts), pa.int32()),
        pa.array(np.add.reduceat(costs, starts), pa.float64()),
    ]
    return pa.Table.from_arrays(arrays, schema=PACKS_SCHEMA)


def _read_bucket(context: Context, bucket: int, buckets: int) -> pa.Table:
    """The rows of a bucket from every unit of the split step, in the order of their packs."""
    names = (unit_name("split", number) for number in range(context.splits))
    chunks = (read_chunks(context.output, name, bucket, bucket + 1, buckets) for name in names)
    table = pa.Table.from_batches((decode_rows(chunk) for chunk in chunks if chunk), MOVED_SCHEMA)
    order = pc.sort_indices(table, [("pack", "ascending"), ("place", "ascending")])
    return table.take(order).combine_chunks()
