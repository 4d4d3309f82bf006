"""A file format for fixed-size rows, from which a few rows can be read cheaply, even in an object store.

The file has a table with the start of each block, as 64-bit integers, followed by the blocks, compressed with
zstd. Each block is a cache entry with its own checksum, because a search reads only a few blocks. Parquet is
unsuitable: with such small row groups, its footer alone is larger than the data that a search reads.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import add_checksum, remove_checksum

Rows = npt.NDArray[Any]
"""A numpy structured array with one element per row."""

Ints = npt.NDArray[np.int64]

_BLOCK_ROWS = 32
_CODEC = pa.Codec("zstd", 1)


class _DamagedRowsError(UserError):
    """A file of rows cannot be decoded. `where` is its URI."""


def publish_rows(uri: str, groups: Iterable[Rows]) -> None:
    """Write groups of rows, of any size, to a file as compressed blocks with a table of offsets."""
    blocks: list[bytes] = []
    left = None
    for group in groups:
        rows = group if left is None or not len(left) else np.concatenate([left, group])
        whole = len(rows) - len(rows) % _BLOCK_ROWS
        blocks += map(_compress, rows[:whole].reshape(-1, _BLOCK_ROWS))
        left = rows[whole:]
    if left is not None and len(left):
        blocks.append(_compress(np.resize(left, _BLOCK_ROWS)))
    starts = np.cumsum([8 * (len(blocks) + 1), *map(len, blocks)], dtype=np.int64)
    storage.publish_parts(uri, [starts.tobytes(), *blocks])


def read_rows(wanted: Mapping[str, Ints], kind: np.dtype[Any], make: Callable[[str], None]) -> Rows:
    """Read selected rows from several row files, and concatenate them.

    Args:
        wanted: the ascending row numbers to read, by the URI of each file.
        kind: the structured dtype of a row.
        make: a function that publishes a file if it is missing or damaged.

    Raises:
        UserError: a file is still damaged after `make` has written it.
    """
    rebuilt = set[str]()
    while True:
        try:
            return _read_rows(wanted, kind, make)
        except _DamagedRowsError as error:
            if (uri := str(error.where)) in rebuilt:
                raise
            rebuilt.add(uri)
            make(uri)


def _read_rows(wanted: Mapping[str, Ints], kind: np.dtype[Any], make: Callable[[str], None]) -> Rows:
    store = next(iter(wanted))
    for uri, exists in zip(wanted, storage._concurrently(storage.exists, wanted, store), strict=True):
        if not exists:
            make(uri)

    def blocks_of(uri: str) -> list[tuple[str, bytes, Ints]]:
        """List the blocks that hold wanted rows, each as (URI, start and end offsets, wanted rows)."""
        blocks, rows = np.divmod(wanted[uri], _BLOCK_ROWS)
        table = storage.read_range(uri, 8 * int(blocks[0]), 8 * int(blocks[-1] - blocks[0] + 2))
        used, firsts = np.unique(blocks - blocks[0], return_index=True)
        parts = zip(used.tolist(), np.split(rows, firsts[1:]), strict=True)
        return [(uri, table[8 * block : 8 * block + 16], some) for block, some in parts]

    def read(block: tuple[str, bytes, Ints]) -> bytes:
        uri, entries, rows = block
        try:
            start, end = np.frombuffer(entries, np.int64).tolist()
            if not 0 < start < end < start + 2 * _BLOCK_ROWS * kind.itemsize + 1024:
                raise ValueError("a block has no valid place")
            if (content := remove_checksum(storage.read_range(uri, start, end - start))) is None:
                raise ValueError("a block has a wrong checksum")
            data = _CODEC.decompress(content, _BLOCK_ROWS * kind.itemsize)
        except (ValueError, OSError) as error:
            raise _DamagedRowsError(f"the index is damaged ({error})", uri, "Check the disk") from error
        return np.frombuffer(data, np.uint8).reshape(_BLOCK_ROWS, -1)[rows].tobytes()

    blocks = [block for some in storage._concurrently(blocks_of, wanted, store) for block in some]
    return np.frombuffer(b"".join(storage._concurrently(read, blocks, store)), kind)


def _compress(block: Rows) -> bytes:
    return add_checksum(_CODEC.compress(block.view(np.uint8), asbytes=True))
