"""Find the copies of images and texts among many others, by their keys and signatures.

A *content* is something that must not be in two splits: an image, a text, or an origin such as a video. It
has a 64-bit key, and an image also has a signature. Two contents match if their keys are equal, or if their
signatures are those of copies.

Shapes: C contents, P pairs of contents, B the bytes of a signature.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from nextscale.jobs.common.media.signatures import MAX_COARSE_DISTANCE, SIZE, Bytes, are_copies
from nextscale.jobs.curate.pictures.duplicates import Hashes, HashIndex, Ints

SCHEMA = pa.schema([("key", pa.uint64()), ("signature", pa.binary())])
"""The columns that every table of contents has."""


def tabulate_keys(keys: Hashes | pa.ChunkedArray) -> pa.Table:
    """Return a table of contents that have no signatures."""
    return pa.table([keys, pa.nulls(len(keys), pa.binary())], schema=SCHEMA)


class ContentIndex:
    """An index of a table of contents, in which other contents are looked up by key and by signature."""

    def __init__(self, contents: pa.Table) -> None:
        keys_C = contents["key"].to_numpy()
        self._order_C = np.argsort(keys_C, kind="stable")
        self._keys_C = keys_C[self._order_C]
        self._signed, self._signatures = _read_signatures(contents)
        self._hashes = HashIndex(_get_coarse_hashes(self._signatures)) if len(self._signed) else None

    def match(self, others: pa.Table) -> tuple[Ints, Ints]:
        """Return the rows in the index and the rows in `others` of all matching pairs. A pair may repeat."""
        keys_C = others["key"].to_numpy()
        starts_C = np.searchsorted(self._keys_C, keys_C)
        counts_C = np.searchsorted(self._keys_C, keys_C, side="right") - starts_C
        theirs_P = np.repeat(np.arange(len(keys_C)), counts_C)
        places_P = np.arange(len(theirs_P)) + (starts_C - np.cumsum(counts_C) + counts_C)[theirs_P]
        own, theirs = [self._order_C[places_P]], [theirs_P]
        if self._hashes:
            signed, signatures = _read_signatures(others)
            for rows_P, others_P in self._hashes.near(_get_coarse_hashes(signatures), MAX_COARSE_DISTANCE):
                is_copy_P = are_copies(self._signatures[rows_P], signatures[others_P])
                own.append(self._signed[rows_P[is_copy_P]])
                theirs.append(signed[others_P[is_copy_P]])
        return np.concatenate(own), np.concatenate(theirs)


def _read_signatures(contents: pa.Table) -> tuple[Ints, Bytes]:
    """Return the rows of the contents that have a signature, and their signatures."""
    column = contents["signature"]
    rows = np.flatnonzero(column.is_valid().to_numpy())
    data = column.drop_null().cast(pa.binary(SIZE)).combine_chunks().buffers()[1] if len(rows) else b""
    return rows, np.frombuffer(data, np.uint8, len(rows) * SIZE).reshape(-1, SIZE)


def _get_coarse_hashes(signatures_CB: Bytes) -> Hashes:
    return np.ascontiguousarray(signatures_CB[:, :8]).view("<u8")[:, 0]
