"""List the contents of tokenised documents; see `jobs/curate/content_index.py`.

A *target* is a content that the model learns to produce.

A document's *lead* is the key whose hash can hold it out. It is the key of the document's last image or of
its text, so it survives an edit of the caption. The clips of a video, the pieces of a page and derived
documents have their common origin as their lead.

Shapes: N documents.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.infra.outputs.splits import SPLIT
from nextscale.jobs.common.formats.schemas import CONTENTS, read_token_columns
from nextscale.jobs.curate.content_index import SCHEMA, tabulate_keys
from nextscale.jobs.pack.records import Floats, Ints, Keys, make_salt, shuffle_keys

Mask = npt.NDArray[np.bool_]


@dataclass(frozen=True)
class Documents:
    """The documents of one token file, with their contents."""

    leads_N: Keys
    splits: pa.Array
    """The split that each document's dataset has given it, or null."""
    contents: pa.Table
    """The contents of all documents, with the further columns `row` and `is_target`."""
    is_signed: bool
    """Whether the file lists images and texts. In an older file, the only contents are ids and origins."""

    def in_split(self, *splits: str) -> Mask:
        """Return a mask of the documents that are in any of the given splits of their dataset."""
        return np.asarray(pc.is_in(self.splits, pa.array(splits)).to_numpy(zero_copy_only=False))

    def select_contents(self, mask_N: Mask, only_targets: bool = False) -> pa.Table:
        """Return the contents, or only the targets, of the documents in a mask."""
        chosen = self.contents.filter(mask_N[self.contents["row"].to_numpy()])
        return chosen.filter(chosen["is_target"]) if only_targets else chosen


def read_contents(parquet: pq.ParquetFile, uri: str) -> Documents:
    """Read the leads, splits and contents of the documents in a token file."""
    table = read_token_columns(parquet, ["sample_id", "origins"], uri)
    names = [name for name in (SPLIT, CONTENTS.name) if name in parquet.schema_arrow.names]
    optional = parquet.read(columns=names, use_threads=False)
    ids_N, origins = table["sample_id"].to_numpy(), table["origins"].combine_chunks()
    rows, keys = pc.list_parent_indices(origins).to_numpy(), origins.flatten().to_numpy()
    leads_N = ids_N.copy()
    leads_N[rows] = keys  # Of several origins, the last overwrites the others.
    others = np.flatnonzero(leads_N != ids_N)
    parts = [_tabulate(rows, keys, keys == leads_N[rows]), _tabulate(others, ids_N[others], others >= 0)]
    if CONTENTS.name in names:
        stored = optional[CONTENTS.name].combine_chunks()
        rows, flat = pc.list_parent_indices(stored).to_numpy(), stored.flatten()
        keys, is_alone = flat.field("key").to_numpy(), (leads_N == ids_N)[rows]
        leads_N[rows[is_alone]] = keys[is_alone]
        parts.append(_tabulate(rows, keys, flat.field("is_target"), flat.field("signature")))
    splits = optional[SPLIT].combine_chunks() if SPLIT in names else pa.nulls(len(table), pa.string())
    return Documents(leads_N, splits, pa.concat_tables(parts), CONTENTS.name in names)


def _tabulate(rows: Ints, keys: Keys, is_target: Mask, signatures: pa.Array | None = None) -> pa.Table:
    contents = tabulate_keys(keys) if signatures is None else pa.table([keys, signatures], schema=SCHEMA)
    contents = contents.append_column("row", pa.array(rows, pa.int64()))
    return contents.append_column("is_target", pa.array(is_target, pa.bool_()))


def join_tables(tables: Iterable[pa.Table], schema: pa.Schema) -> pa.Table:
    """Concatenate the columns of `schema` from any number of tables."""
    return pa.concat_tables([schema.empty_table(), *(one.select(schema.names) for one in tables)])


def draw_fractions(leads: Keys, seed: int) -> Floats:
    """Hash each lead to a number between 0 and 1. A stage holds out the leads below its `held_out`."""
    return shuffle_keys(leads, make_salt(seed, "held out")) / 2.0**64
