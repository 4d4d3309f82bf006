"""Sorted tables over a growing list of drops, stored on a local disk as a log-structured merge tree.

Drops are added like the digits of a binary counter: 13 drops are in three *runs*, of 8, 4 and 1 drops. A
search therefore opens at most log2(drops) + 1 runs, and an entry is written at most that many times. The set
of runs and every byte in them depend only on the drops.

A run is a folder of arrays of little-endian 64-bit integers. The name of an array says how it is merged:

    <table>.keys      sorted; without repeats, unless the table has values
    <table>.values    one for each key; the values of equal keys are in the order of the drops
    <table>.marks     for a table without values: a Bloom filter of its keys' first 32 bits, in which each
                      key sets five bits of one word
    <table>.fences    for a table without values: the first key of each block of 64
    anything else     concatenated

Shapes: N keys, Q queries, R ranges of a table.
"""

from __future__ import annotations

import hashlib
import json
import mmap
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path

import numpy as np
import numpy.typing as npt

from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.files.checksums import checksum
from nextscale.infra.lazy import LazyMapping

Words = npt.NDArray[np.uint64]
Ints = npt.NDArray[np.int64]
Arrays = Mapping[str, Words]

_SIZES = "sizes.json"
"""The name of the file that lists the size of each array in an index segment ("run").

A segment counts as finished if its files have these sizes.
"""

_STEP = 1 << 19
"""The number of keys from each input that are held in memory at a time when sorted tables are merged."""

_BLOCK = 64
"""The number of keys per block of a sorted table. Each block's first key also goes into a sparse index."""

_MARKS_PER_KEY = 16
_MOST_MARKS = 32
"""The base-2 logarithm of the maximum number of bits in a Bloom filter."""

_RANDOM = np.frombuffer(hashlib.shake_128(b"marks").digest(5 << 12), np.uint8).reshape(5, -1)
_MASKS = np.bitwise_or.reduce(np.uint64(1) << (_RANDOM % 64).astype(np.uint64))


def _map_array(folder: Path, sizes: dict[str, int], name: str) -> Words:
    if not sizes[name]:
        return np.empty(0, np.uint64)
    with (folder / name).open("rb") as file:
        return np.frombuffer(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ), np.uint64)


class Run(LazyMapping[Words]):
    """One segment of the duplicate index: the arrays of consecutive drops, memory-mapped while in use."""

    def __init__(self, folder: Path, drops: range, sizes: dict[str, int]) -> None:
        super().__init__(sizes, partial(_map_array, folder, sizes))
        self.folder, self.drops = folder, drops

    def may_have(self, table: str, keys_Q: Words) -> npt.NDArray[np.bool_]:
        """Return a mask of the queries whose first 32 bits may occur in a table, using its Bloom filter.

        False positives are possible. Each query costs one read.
        """
        marks = self[f"{table}.marks"]
        words_Q, masks_Q = _bloom_bits(keys_Q, len(marks))
        return np.asarray(marks.take(words_Q) & masks_Q == masks_Q)

    def around(self, table: str, keys_Q: Words) -> Words:
        """Return a sorted part of a table that includes every key sharing its first 32 bits with a query.

        A binary search in a large mapped table takes several page faults, each far slower than a small read.
        Therefore the blocks to read are looked up in a sparse index of their first keys (the *fences*). If
        too many blocks are needed, the whole table is returned.
        """
        fences, rest, name = self[f"{table}.fences"], np.uint64(0xFFFFFFFF), f"{table}.keys"
        starts_R = np.maximum(np.searchsorted(fences, keys_Q & ~rest) - 1, 0)
        ends_R = np.searchsorted(fences, keys_Q | rest, "right")
        if (ends_R - starts_R).sum() > min(4 * len(keys_Q), len(fences) // 16):
            return self[name]
        size = 8 * _BLOCK
        offsets = (size * without_repeats(np.sort(spread(starts_R, ends_R)))).tolist()
        with (self.folder / name).open("rb", buffering=0) as file:
            read = partial(os.pread, file.fileno(), size)
            return np.frombuffer(b"".join(map(read, offsets)), np.uint64)


class Runs:
    """The on-disk segments ("runs") of an index that is a log-structured merge tree over drops.

    Segments are built and merged on demand. Only one process may use their folder at a time.
    """

    def __init__(self, folder: Path, name: Callable[[range], str], arrays: Callable[[int], Arrays]) -> None:
        """Set up a segmented index in `folder`, without building anything yet.

        `name` returns the folder name for the segment of a range of drops, and must identify their content.
        `arrays` returns the arrays of one drop, with sorted keys.
        """
        self._folder, self._name, self._arrays = folder, name, arrays

    def of_first(self, count: int) -> list[Run]:
        """Return the index segments that cover the first `count` drops, oldest first, building missing ones.

        Smaller segments are deleted once they have been merged into a larger segment.
        """
        sizes = [1 << bit for bit in reversed(range(count.bit_length())) if count >> bit & 1]
        return [self._run(range(*ends)) for ends in pairwise(np.cumsum([0, *sizes]).tolist())]

    def _run(self, drops: range) -> Run:
        folder = self._folder / self._name(drops)
        if (sizes := _read_sizes(folder)) is None:
            parts = self._parts(drops)
            storage.remove(str(folder))
            # The storage layer's guard turns a full disk into a one-line error.
            sizes = storage._guard(str(folder), lambda _fs, _path: _merge(parts, folder))
            for part in (part for part in parts if isinstance(part, Run)):
                storage.tidy(str(part.folder))
            # Mark the run as finished last, so that a kill leaves no orphaned parts: the next search rebuilds
            # the parts and then removes them.
            files = {name: [size, storage.sha256(str(folder / name))] for name, size in sizes.items()}
            write_entry(str(folder / _SIZES), json.dumps(files).encode())
        return Run(folder, drops, sizes)

    def _parts(self, drops: range) -> list[Arrays]:
        """Return the inputs to merge into the index segment for a range of drops.

        They are the smaller segments that cover all but the last drop, followed by the last drop's own
        arrays.
        """
        if len(drops) == 1:
            return [self._arrays(drops[0])]
        older, newer = drops[: len(drops) // 2], drops[len(drops) // 2 :]
        return [self._run(older), *self._parts(newer)]


def _read_sizes(folder: Path) -> dict[str, int] | None:
    """Return the size in bytes of each array of an index segment, or None if it is missing or damaged."""
    files = json.loads(read_entry(str(folder / _SIZES)) or b"{}")
    with suppress(FileNotFoundError):
        if files and all(checksum(folder / name) == sha256 for name, (_, sha256) in files.items()):
            return {name: size for name, (size, _) in files.items()}
    return None


def without_repeats(sorted_N: Words) -> Words:
    """Remove the repeated values from a sorted array."""
    return sorted_N[np.append(True, sorted_N[1:] != sorted_N[:-1])] if len(sorted_N) else sorted_N


def spread(starts_R: Ints, ends_R: Ints) -> Ints:
    """Return all indices in the half-open ranges [start, end), concatenated."""
    sizes_R = ends_R - starts_R
    return np.arange(sizes_R.sum()) + np.repeat(ends_R - np.cumsum(sizes_R), sizes_R)


def with_values(table: str, keys_N: Words, values_N: Words) -> dict[str, Words]:
    """Sort one drop's key-value pairs by key, and return the arrays `<table>.keys` and `<table>.values`."""
    order_N = np.argsort(keys_N, kind="stable")
    return {f"{table}.keys": keys_N[order_N], f"{table}.values": values_N[order_N]}


def _merge(parts: Sequence[Arrays], folder: Path) -> dict[str, int]:
    """Merge several sets of index arrays into files in `folder`, and return each file's size in bytes."""
    folder.mkdir(parents=True)
    with ExitStack() as stack:
        files = {}
        for name, words in _merge_arrays(parts):
            if name not in files:
                files[name] = stack.enter_context((folder / name).open("wb"))
            files[name].write(words.data)
        for file in files.values():
            file.flush()
            os.fsync(file.fileno())
        return {name: file.tell() for name, file in sorted(files.items())}


def _merge_arrays(parts: Sequence[Arrays]) -> Iterator[tuple[str, Words]]:
    """Merge several sets of index arrays incrementally, and yield (array name, next chunk) pairs in order.

    Sorted tables stay sorted, and other arrays are concatenated.
    """
    for name in parts[-1]:
        table, _, kind = name.rpartition(".")
        if kind == "keys" and f"{table}.values" in parts[-1]:
            yield from _merge_pairs(parts, table)
        elif kind == "keys":
            yield from _merge_keys(parts, table)
        elif kind != "values":
            yield from ((name, part[name]) for part in parts)


def _merge_pairs(parts: Sequence[Arrays], table: str) -> Iterator[tuple[str, Words]]:
    keys, values = ([part[f"{table}.{kind}"] for part in parts] for kind in ("keys", "values"))
    for spans in _spans(keys):
        yield from with_values(table, _join_slices(keys, spans), _join_slices(values, spans)).items()


def _merge_keys(parts: Sequence[Arrays], table: str) -> Iterator[tuple[str, Words]]:
    """Merge one table's sorted keys from several parts without repeats, and yield (array name, chunk) pairs.

    The table has no values. Besides the keys, the arrays are a sparse index with each block's first key
    (`fences`) and, last, a Bloom filter (`marks`).
    """
    keys = [part[f"{table}.keys"] for part in parts]
    bits = min(max(sum(map(len, keys)) * _MARKS_PER_KEY, 64).bit_length(), _MOST_MARKS)
    marks, written = np.zeros(1 << (bits - 6), np.uint64), 0
    for spans in _spans(keys):
        keys_N = without_repeats(np.sort(_join_slices(keys, spans)))
        yield f"{table}.keys", keys_N
        yield f"{table}.fences", keys_N[-written % _BLOCK :: _BLOCK].copy()
        written += len(keys_N)
        if len(keys_N):
            words_N, masks_N = _bloom_bits(keys_N, len(marks))
            firsts = np.append(0, np.flatnonzero(words_N[1:] != words_N[:-1]) + 1)
            marks[words_N[firsts]] |= np.bitwise_or.reduceat(masks_N, firsts)
    yield f"{table}.marks", marks


def _bloom_bits(keys_N: Words, words: int) -> tuple[Ints, Words]:
    """Return each key's word index and bit mask in a Bloom filter of `words` 64-bit words.

    Sorted keys have ascending word indices.
    """
    last_N = (keys_N >> np.uint64(32)).view(np.int64) & (len(_MASKS) - 1)
    return (keys_N >> np.uint64(65 - words.bit_length())).view(np.int64), _MASKS.take(last_N)


def _spans(keys: Sequence[Words]) -> Iterator[list[slice]]:
    """Cut several sorted arrays at the same keys, and yield each chunk's slices. Equal keys stay together."""
    cuts = np.unique(np.concatenate([one[_STEP::_STEP] for one in keys]))
    ends = [[0, *np.searchsorted(one, cuts).tolist(), len(one)] for one in keys]
    for number in range(len(cuts) + 1):
        yield [slice(one[number], one[number + 1]) for one in ends]


def _join_slices(arrays: Sequence[Words], spans: Sequence[slice]) -> Words:
    return np.concatenate([one[span] for one, span in zip(arrays, spans, strict=True)])
