"""Step 4 of packing: list every input document with the packs that hold it, or the reason why none does."""

from __future__ import annotations

import io
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import BASE_FIELDS, Counts
from nextscale.infra.outputs.manifest import Receipt, read_table
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.pack.assign import FILES, number_packs, read_fates
from nextscale.jobs.pack.exchange import work_file
from nextscale.jobs.pack.records import FAMILIES, NOT_SELECTED, REASONS, Ints, Keys, Records, restore_ids
from nextscale.jobs.pack.settings import CUT_TEXTS, PIECE, PIECES
from nextscale.jobs.pack.steps import Context, receipt

SCHEMA = pa.schema(
    [
        *BASE_FIELDS,
        ("family", pa.string()),
        ("portion", pa.string()),  # its portion of the mixture
        ("tokens", pa.int64()),
        ("pairs", pa.int64()),
        ("cost", pa.float64()),  # forward FLOPs
        ("packs", pa.list_(pa.int32())),  # every pack that holds the document
    ]
)


def list_documents(unit: Unit[int], context: Context, first_packs: Ints) -> Receipt:
    """Write the catalogue file that gives each document's packs, or the reason why no pack holds it.

    The file covers one window (a random subset of the documents), and is sorted by source.

    Args:
        first_packs: the global number of each window's first pack; see `number_packs`.
    """
    documents, times, packs = read_fates(context, unit.payload)
    offsets = pa.array(np.concatenate([[0], np.cumsum(times)]).astype(np.int32))
    numbers = pa.array(number_packs(packs, unit.payload, first_packs).astype(np.int32))
    columns, ids = context.cost.columns(documents), restore_ids(documents)
    files = read_table(storage.join(context.output.uri, work_file(FILES)), ["label"])
    labels = files["label"].combine_chunks().take(pa.array(documents["file"]))
    arrays = [
        pa.array(ids),
        pc.binary_join_element_wise(labels, format_ids(ids), "#"),
        _names(("kept", "rejected"), documents["reason"] > 0),
        _names((None, *REASONS[1:]), documents["reason"]),
        pa.nulls(len(documents), pa.string()),
        _names(FAMILIES, documents["family"]),
        _names((*context.portions, None), _portions(documents, context)),
        pa.array(columns.tokens),
        pa.array(documents["pairs"]),
        pa.array(columns.cost),
        pa.ListArray.from_arrays(offsets, numbers),
    ]
    table, pieces = pa.Table.from_arrays(arrays, schema=SCHEMA), np.ascontiguousarray(documents["piece"])
    if pieces.any():
        table = table.append_column(PIECE, pa.array(pieces, mask=pieces == 0))
    entry = context.output.publish(f"data/{unit.name}.parquet", _parquet(table), len(documents))
    kept, *others = np.bincount(documents["reason"], minlength=len(REASONS)).tolist()
    rejected = {reason: n for reason, n in sorted(zip(REASONS[1:], others, strict=True)) if n}
    counts = Counts(total=len(documents), kept=kept, rejected=rejected)
    cut = {CUT_TEXTS: int((pieces == 1).sum()), PIECES: int((pieces > 0).sum())}
    return receipt(unit.name, entry, counts=counts, **cut)


def _portions(documents: Records, context: Context) -> Ints:
    """Return the index of each document's data subset in the mixture.

    A document that no subset selects gets the number of subsets as its index.
    """
    return np.where(documents["reason"] == NOT_SELECTED, len(context.portions), documents["portion"])


def format_ids(ids: Keys) -> pa.StringArray:
    """Format each sample id as a string of 16 hex digits."""
    digits = ids.astype(">u8").tobytes().hex().encode()
    offsets = np.arange(len(ids) + 1, dtype=np.int32) * 16
    return pa.StringArray.from_buffers(len(ids), pa.py_buffer(offsets), pa.py_buffer(digits))


def _parquet(table: pa.Table) -> bytes:
    """Serialise a catalogue as Parquet. Only repetitive columns try dictionary encoding, which is slow."""
    buffer = io.BytesIO()
    pq.write_table(
        table,
        buffer,
        compression="zstd",
        use_dictionary=["status", "reason", "family", "portion"],
        column_encoding={
            "tokens": "DELTA_BINARY_PACKED",
            "pairs": "BYTE_STREAM_SPLIT",
            "cost": "BYTE_STREAM_SPLIT",
        },
    )
    return buffer.getvalue()


def _names(names: tuple[str | None, ...], codes: npt.NDArray[Any]) -> pa.Array:
    return pa.array(names, pa.string()).take(pa.array(codes.astype(np.int64)))
