"""Step 6 of packing, the last: collect the document rows of each pack, and write the pack files.

Each work unit handles one bucket, a range of consecutive packs, and reads its rows from all units of the
split step.
"""

from __future__ import annotations

from itertools import pairwise

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.outputs.manifest import Receipt
from nextscale.jobs.common.formats.schemas import PACKS_SCHEMA
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.pack.records import Cost, Floats, Ints
from nextscale.jobs.pack.regroup import Shuffle
from nextscale.jobs.pack.split import MOVED_SCHEMA, decode_joined_rows
from nextscale.jobs.pack.steps import Context, receipt, unit_name

FILE_PACKS = 256
"""The number of packs per Parquet file."""
GROUP_PACKS = 16
"""The number of packs per Parquet row group, which is the amount that a reader holds in memory."""
BUCKET_TOKENS = 64_000_000
"""The maximum number of tokens in the packs that one work unit writes (a bucket).

It bounds a worker's memory to about half a gigabyte.
"""


def bucket_packs(max_tokens: int) -> int:
    """Return the number of consecutive packs that one work unit writes (a bucket).

    The packs fill as many whole files as fit in `BUCKET_TOKENS` tokens, and at least one file.
    """
    return FILE_PACKS * max(1, BUCKET_TOKENS // (max_tokens * FILE_PACKS))


def write(
    unit: Unit[int], context: Context, buckets: int, packs: int, schema: pa.Schema, width: int = 1
) -> Receipt:
    """Write the Parquet files of one range of consecutive packs (a bucket), with the metadata of `schema`.

    Packs numbered `packs` or higher are held out, and go to separate files. `Shuffle` describes `width`.
    """
    rows = _read_bucket(Shuffle(context.output, context.splits, buckets, width), unit.payload)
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
    """Convert document rows that are sorted by pack into a table of `PACKS_SCHEMA`, with one row per pack."""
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


def _read_bucket(shuffle: Shuffle, bucket: int) -> pa.Table:
    """Read the document rows of one range of packs (a bucket), sorted by pack and by position in the pack.

    The rows are collected from the files of all work units of the split step.
    """
    batches = (one for chunks in shuffle.read_bucket(bucket) for one in decode_joined_rows(chunks))
    table = pa.Table.from_batches(batches, MOVED_SCHEMA)
    order = pc.sort_indices(table, [("pack", "ascending"), ("place", "ascending")])
    return table.take(order).combine_chunks()
