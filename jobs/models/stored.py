"""Tensors in safetensors files of any storage, read one by one: no process needs room for all of them."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, TypeVar

from safetensors.torch import load
from torch import Tensor

from nextscale.infra import storage
from nextscale.infra.lazy import LazyMapping

T = TypeVar("T")
R = TypeVar("R")

_READERS = 16
"""Threads that read small files or headers, since an object store takes its time for each."""


class StoredTensors(LazyMapping[Tensor]):
    """The tensors in some files by name, each read when it is asked for."""

    def __init__(self, uris: Sequence[str]) -> None:
        self._found = found = {
            tensor: (uri, 8 + length, entry)
            for uri, (length, header) in zip(uris, read_many(_read_header, uris), strict=True)
            for tensor, entry in header.items()
            if tensor != "__metadata__"
        }
        super().__init__(found, partial(_read_tensor, found))

    def shapes(self) -> dict[str, tuple[int, ...]]:
        """The shape of each tensor, without reading it."""
        return {name: tuple(entry["shape"]) for name, (_, _, entry) in self._found.items()}


def _read_tensor(found: Mapping[str, tuple[str, int, dict[str, Any]]], name: str) -> Tensor:
    uri, start, entry = found[name]
    first, last = entry["data_offsets"]
    # A file with this tensor alone, because only the library knows how each type is stored.
    header = json.dumps({name: entry | {"data_offsets": [0, last - first]}}).encode()
    data = storage.read_range(uri, start + first, last - first) if last > first else b""
    return load(len(header).to_bytes(8, "little") + header + data)[name]


def read_many(read: Callable[[T], R], items: Iterable[T]) -> list[R]:
    """Read small things at the same time, in order."""
    with ThreadPoolExecutor(_READERS) as readers:
        return list(readers.map(read, items))


def halved(weights: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Weights as an export stores them: in fp16, except for tensors with values that are too large for it."""
    halves = {name: weight.half() for name, weight in weights.items() if weight.is_floating_point()}
    return {**weights, **{name: half for name, half in halves.items() if half.isfinite().all()}}


def _read_header(uri: str) -> tuple[int, dict[str, Any]]:
    """The length and the content of a safetensors file's header."""
    length = int.from_bytes(storage.read_range(uri, 0, 8), "little")
    return length, json.loads(storage.read_range(uri, 8, length))
