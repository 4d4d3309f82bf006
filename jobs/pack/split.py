"""Step 5 of packing: read each token file once, and split its rows by the bucket that they go to.

A bucket is a range of packs that one work unit of the next step writes. The rows are passed on as one Arrow
record batch per bucket, serialised without its schema.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Receipt
from nextscale.jobs.common.formats.schemas import (
    DOCUMENT_SCHEMA,
    TOKENS_SCHEMA,
    from_row,
    read_token_columns,
    to_row,
)
from nextscale.jobs.common.formats.token_readers import damage_named
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.pack.assign import number_packs, read_places
from nextscale.jobs.pack.divided_views import take_copies
from nextscale.jobs.pack.exchange import publish_chunks, read_records
from nextscale.jobs.pack.inputs import Choice, TokenFile, group
from nextscale.jobs.pack.records import PLACE, Ints, Records, join
from nextscale.jobs.pack.sorting import order_of
from nextscale.jobs.pack.steps import Context, receipt

UNIT_BYTES = 128 << 20
"""The maximum stored size, in bytes, of the token files that one work unit splits.

In memory they take about three times as much, plus once more for each repeat of their rows.
"""

_DIALOGUE_SIZES = ("dialogue_tokens", "dialogue_pairs")

FIRST_PACKS = "first-packs"
"""The name of the intermediate file with the offsets that turn local pack numbers into global ones.

It holds the global number of the first pack of each window (a random subset of the documents); see
`number_packs`.
"""

MOVED_SCHEMA = pa.schema(
    [*DOCUMENT_SCHEMA, ("repeat", pa.int32()), ("pack", pa.int32()), ("place", pa.int32())]
)
"""The schema of a document row on its way to a pack.

`pack` is the global pack number, and `place` orders the rows within a pack.
"""


def split(
    unit: Unit[tuple[int, tuple[TokenFile, ...]]],
    context: Context,
    choice: Choice,
    bucket_packs: int,
    buckets: int,
    divides_views: bool = False,
) -> Receipt:
    """Write the rows of one group of token files to an intermediate file, grouped by their destination.

    The file has one chunk per bucket, a range of `bucket_packs` consecutive packs. A row is written once for
    each of its packed copies. With `divides_views`, these copies divide the document's views among them.
    """
    number, files = unit.payload
    places = _places(context, number)
    bucket = places["pack"] // bucket_packs
    places = places[order_of(bucket, buckets)]
    sizes = np.bincount(bucket, minlength=buckets).tolist()
    chunks = _chunks(files, choice, places, sizes, context.dialogue, divides_views)
    publish_chunks(context.output, unit.name, chunks)
    return receipt(unit.name)


def decode_joined_rows(data: bytes) -> list[pa.RecordBatch]:
    """Deserialise any number of concatenated chunks, as `decode_rows` does for one."""
    stream, batches = pa.BufferReader(data), []
    while stream.tell() < len(data):
        batches.append(_decode(pa.ipc.read_message(stream)))
    return batches


def _decode(message: pa.Buffer | pa.Message) -> pa.RecordBatch:
    batch = pa.ipc.read_record_batch(message, MOVED_SCHEMA)
    batch.validate(full=True)
    return batch


def _places(context: Context, number: int) -> Records:
    """Return the global pack number and position of every packed row of the token file group `number`.

    The `PLACE` records are collected from the plans of all windows (random subsets of the documents).
    """
    parts = []
    first_packs = read_records(context.output, FIRST_PACKS, 0, 1, 1, np.dtype("<i8"))
    for window in range(context.windows):
        places = read_places(context, window, number).copy()
        places["pack"] = number_packs(places["pack"], window, first_packs)
        parts.append(places)
    return join(parts, PLACE)


def _chunks(
    files: Sequence[TokenFile],
    choice: Choice,
    places: Records,
    sizes: Sequence[int],
    dialogue: str | None,
    divides_views: bool,
) -> list[bytes]:
    """Serialise the token file rows that `places` lists into one chunk per bucket (a range of packs).

    `sizes` holds the number of rows in each bucket. If rows are repeated, they are processed in parts of
    about as many rows as the files have. Files without any packed row are not read.
    """
    if not len(places):
        return [b""] * len(sizes)
    needed = set(np.unique(places["file"]).tolist())
    table, starts = _read([file for file in files if file.number in needed], choice)
    rows = starts[places["file"]] + places["row"]
    copies = np.bincount(rows, minlength=len(table))
    chunks: list[bytes] = []
    done = 0
    for part in group(sizes, int, len(table)):
        end = done + sum(part)
        own, repeats = rows[done:end], places["repeat"][done:end]
        taken = take_copies(table, own, repeats, copies) if divides_views else table.take(own)
        chunks += _encode(_add_places(taken, places[done:end], dialogue), part)
        del taken  # The next part must not be in memory beside this one.
        done = end
    return chunks


def _encode(rows: pa.RecordBatch, sizes: Sequence[int]) -> list[bytes]:
    starts = accumulate(sizes, initial=0)
    return [
        rows.slice(start, size).serialize().to_pybytes() if size else b""
        for start, size in zip(starts, sizes, strict=False)
    ]


def _read(files: Sequence[TokenFile], choice: Choice) -> tuple[pa.Table, Ints]:
    """Read token files into one table, with long texts cut. Also return each file's first row, by number."""
    starts = np.zeros(max((file.number for file in files), default=0) + 1, np.int64)
    columns = [*DOCUMENT_SCHEMA.names, *(_DIALOGUE_SIZES if choice.dialogue else ())]
    schema = pa.schema([TOKENS_SCHEMA.field(name) for name in columns])
    tables, count = [schema.empty_table()], 0
    for file in files:
        with storage.open_input(file.uri) as stream, damage_named("the token file", file.uri):
            parquet = pq.ParquetFile(stream)
            table, pieces = read_token_columns(parquet, columns, file.uri), choice.cut(file, parquet)
        file.check_rows(len(table))
        table = pieces.expand(table) if pieces else table
        starts[file.number] = count
        count += len(table)
        tables.append(table)
    return pa.concat_tables(tables), starts


def _as_dialogues(table: pa.Table, text_tokenizer: str) -> pa.Table:
    from nextscale.model.exports.text_loading import load_text
    from nextscale.model.prompts.sequences import as_dialogue

    text = load_text(text_tokenizer)
    rows = []
    for row in table.to_pylist():
        tokens, pairs = (row[name] for name in _DIALOGUE_SIZES)
        rows.append(to_row(as_dialogue(from_row(row), text), tokens, pairs, row["origins"]))
    return pa.Table.from_pylist(rows, schema=DOCUMENT_SCHEMA)


def _add_places(rows: pa.Table, places: Records, dialogue: str | None) -> pa.RecordBatch:
    """Return document rows with the pack and the position that `places` gives each as columns.

    The result has `MOVED_SCHEMA`. If `dialogue` names a text tokenizer, its chat template is applied to the
    documents.
    """
    if dialogue:
        rows = _as_dialogues(rows, dialogue)
    extra = (pa.array(places[name]) for name in ("repeat", "pack", "place"))
    columns = [*rows.combine_chunks().columns, *extra]
    table = pa.Table.from_arrays(columns, schema=MOVED_SCHEMA).combine_chunks()
    return next(iter(table.to_batches()), pa.RecordBatch.from_pylist([], schema=MOVED_SCHEMA))
