"""Read tensors one at a time from local or remote safetensors files, so that not all must fit in memory."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from safetensors.torch import load
from torch import Tensor

from nextscale.infra.files import storage
from nextscale.infra.lazy import LazyMapping

_READERS = 16
"""The number of threads that read small files or headers, to hide the latency of an object store."""


class StoredTensors(LazyMapping[Tensor]):
    """A lazy mapping from names to the tensors in a set of safetensors files. Each is read when accessed."""

    def __init__(self, uris: Sequence[str]) -> None:
        self._found = found = {
            tensor: (uri, offset, entry)
            for uri, (offset, header) in zip(uris, read_many(read_header, uris), strict=True)
            for tensor, entry in header.items()
            if tensor != "__metadata__"
        }
        super().__init__(found, partial(_read_tensor, found))

    def shapes(self) -> dict[str, tuple[int, ...]]:
        """Return the shape of each tensor, keyed by name, without reading the tensors' data."""
        return {name: tuple(entry["shape"]) for name, (_, _, entry) in self._found.items()}


def _read_tensor(found: Mapping[str, tuple[str, int, dict[str, Any]]], name: str) -> Tensor:
    return read_tensor(*found[name])


def read_tensor(uri: str, start: int, entry: dict[str, Any]) -> Tensor:
    """Read one tensor of a safetensors file, given the offset of the file's data and the header's entry."""
    first, last = entry["data_offsets"]
    # Build a safetensors file with only this tensor, because only the library knows how to decode each dtype.
    header = json.dumps({"tensor": entry | {"data_offsets": [0, last - first]}}).encode()
    data = storage.read_range(uri, start + first, last - first) if last > first else b""
    return load(len(header).to_bytes(8, "little") + header + data)["tensor"]


def read_many[T, R](read: Callable[[T], R], items: Iterable[T]) -> list[R]:
    """Apply `read` to all items concurrently in threads, and return the results in the order of the items."""
    with ThreadPoolExecutor(_READERS) as readers:
        return list(readers.map(read, items))


def to_fp16(weights: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Convert floating-point weights to fp16 for an export, except for tensors that would overflow."""
    halves = {name: weight.half() for name, weight in weights.items() if weight.is_floating_point()}
    return {**weights, **{name: half for name, half in halves.items() if half.isfinite().all()}}


def read_header(uri: str) -> tuple[int, dict[str, Any]]:
    """Return the offset at which a safetensors file's data starts, and the file's parsed header."""
    length = int.from_bytes(storage.read_range(uri, 0, 8), "little")
    return 8 + length, json.loads(storage.read_range(uri, 8, length))
