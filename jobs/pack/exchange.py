"""Pass records from the work units of one packing step to those of the next, through chunked files.

Each unit writes one file with a chunk for each unit of the next step. That unit reads its own chunk from all
of the files. The result is an all-to-all shuffle in which no unit holds more than its own part of the data. A
file contains the chunk offsets as little-endian int64, followed by the chunks. These intermediate files stay
in `work/` until the output is finished.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Any

import numpy as np
import numpy.typing as npt

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.pack.records import Records
from nextscale.jobs.pack.sorting import order_of

WORK = "work"
"""The subfolder of a packing's output that holds its intermediate files."""

_END = 8
"""The size in bytes of one chunk offset in a file's header."""


def work_file(name: str) -> str:
    """Return the path of an intermediate file, relative to the output folder."""
    return f"{WORK}/{name}"


def publish_chunks(output: Output, name: str, chunks: Sequence[bytes | memoryview]) -> None:
    """Write byte chunks and their offsets as one intermediate file. Being temporary, it has no checksum."""
    ends = np.array([0, *accumulate(len(chunk) for chunk in chunks)], "<i8")
    storage.publish_parts(storage.join(output.uri, work_file(name)), [ends.tobytes(), *chunks])


def read_chunks(output: Output, name: str, first: int, last: int, count: int) -> bytes:
    """Read the chunks `first` to `last` (exclusive) of an intermediate file with `count` chunks, as bytes.

    Raises:
        UserError: the file is missing or damaged.
    """
    return _read_span(output, name, first, last, count)[0]


def read_separate_chunks(output: Output, name: str, first: int, last: int, count: int) -> list[memoryview]:
    """Read the same bytes as `read_chunks`, with as few requests, and return each chunk separately."""
    data, offsets = _read_span(output, name, first, last, count)
    return [memoryview(data)[start:end] for start, end in pairwise(offsets.tolist())]


def _read_span(
    output: Output, name: str, first: int, last: int, count: int
) -> tuple[bytes, npt.NDArray[Any]]:
    """Return the bytes of consecutive chunks, and the offsets of the chunks' boundaries in those bytes."""
    uri = storage.join(output.uri, work_file(name))
    head = storage.read_range(uri, _END * first, _END * (last - first + 1))
    if len(head) != _END * (last - first + 1):
        raise _damaged(uri)
    offsets = np.frombuffer(head, "<i8")
    start, end = int(offsets[0]), int(offsets[-1])
    data = storage.read_range(uri, _END * (count + 1) + start, end - start) if start < end else b""
    if start < 0 or (offsets[1:] < offsets[:-1]).any() or len(data) != end - start:
        raise _damaged(uri)
    return data, offsets - start


def to_chunks(records: Records, owner: npt.NDArray[Any], count: int) -> list[memoryview]:
    """Split records into `count` byte chunks by their `owner` index, keeping their order in each chunk."""
    order = order_of(owner, count)
    ends = np.cumsum(np.bincount(owner, minlength=count)) * records.itemsize
    data = to_bytes(records.take(order))  # `take` copies records far faster than indexing
    return [data[start:end] for start, end in zip([0, *ends[:-1]], ends, strict=True)]


def to_bytes(records: Records) -> memoryview:
    """Return a zero-copy byte view of a contiguous array of records."""
    return records.view(np.uint8).data


def read_records(
    output: Output, name: str, first: int, last: int, count: int, dtype: np.dtype[Any]
) -> Records:
    """Read the chunks `first` to `last` (exclusive) of a file with `count` chunks, as an array of `dtype`.

    Raises:
        UserError: the file is missing or damaged, or a record is incomplete.
    """
    data = read_chunks(output, name, first, last, count)
    if len(data) % dtype.itemsize:
        raise _damaged(storage.join(output.uri, WORK))
    return np.frombuffer(data, dtype)


def _damaged(uri: str) -> UserError:
    return UserError("an intermediate file is damaged", uri, "Remove the output's folder and run again")
