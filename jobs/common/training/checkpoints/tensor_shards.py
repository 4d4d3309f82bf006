"""Store the shards of tensors in safetensors files, and join them into whole tensors when they are read.

A shard is stored as a flat tensor under the name of the whole tensor. The file's metadata has the key
`shards`, with a JSON object that gives each shard's `start` and the `shape` of the whole tensor.
"""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import accumulate
from typing import Any, NamedTuple

import torch
from safetensors.torch import save
from torch import Tensor

from nextscale.infra.lazy import LazyMapping
from nextscale.model.exports.stored import read_header, read_many, read_tensor

_KEY = "shards"


@dataclass(frozen=True)
class TensorShard:
    """The consecutive elements of a flattened tensor that one process holds. A shard may be empty."""

    values: Tensor
    start: int
    """The index of the first value in the flattened tensor."""
    shape: tuple[int, ...]
    """The shape of the whole tensor."""

    @property
    def nbytes(self) -> int:
        """The size of the shard's values in bytes."""
        return self.values.nbytes


NamedTensor = tuple[str, Tensor | TensorShard]


class _StoredShard(NamedTuple):
    start: int
    size: int
    uri: str
    data_offset: int
    header_entry: dict[str, Any]


def copy_to_cpu(tensor: Tensor | TensorShard) -> Tensor | TensorShard:
    """Return a copy of a tensor or a shard in CPU memory, which later training steps do not change."""
    values = tensor.values if isinstance(tensor, TensorShard) else tensor
    copy = values.detach().to("cpu", copy=True).contiguous()
    return replace(tensor, values=copy) if isinstance(tensor, TensorShard) else copy


def serialize_tensors(tensors: Sequence[NamedTensor]) -> bytes:
    """Return the bytes of a safetensors file with whole tensors and shards."""
    shards = {
        name: {"start": one.start, "shape": one.shape}
        for name, one in tensors
        if isinstance(one, TensorShard)
    }
    values = {name: one.values if isinstance(one, TensorShard) else one for name, one in tensors}
    return save(values, {_KEY: json.dumps(shards)} if shards else None)


def open_tensors(uris: Sequence[str]) -> Mapping[str, Tensor] | None:
    """Return the whole tensors in some files, each of which is read when it is accessed.

    Return None if the shards of a tensor overlap or leave a gap. That happens if the files come from two
    attempts with different ZeRO stages.
    """
    shards, shapes = defaultdict[str, list[_StoredShard]](list), dict[str, list[int]]()
    for uri, (offset, header) in zip(uris, read_many(read_header, uris), strict=True):
        positions = json.loads(header.pop("__metadata__", {}).get(_KEY, "{}"))
        for name, entry in header.items():
            position = positions.get(name, {"start": 0, "shape": entry["shape"]})
            shapes[name] = position["shape"]
            shards[name].append(
                _StoredShard(position["start"], math.prod(entry["shape"]), uri, offset, entry)
            )
    for name, own in shards.items():
        own.sort(key=lambda one: (one.start, one.size))
        bounds = accumulate((one.size for one in own), initial=0)
        if list(bounds) != [*(one.start for one in own), math.prod(shapes[name])]:
            return None
    return LazyMapping(shapes, partial(_join_shards, dict(shards), shapes))


def _join_shards(
    shards: Mapping[str, list[_StoredShard]], shapes: Mapping[str, list[int]], name: str
) -> Tensor:
    parts = read_many(lambda one: read_tensor(one.uri, one.data_offset, one.header_entry), shards[name])
    return (parts[0] if len(parts) == 1 else torch.cat(parts)).reshape(shapes[name])
