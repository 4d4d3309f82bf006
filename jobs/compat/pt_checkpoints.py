"""Checkpoints of release 0.1.0 (format 1), presented as named weights and moments. No file is changed.

    step-00000200/rank-00000.pt      a transformer's ZeRO shard, or the state dicts of another training
    step-00000200/metrics.parquet
    step-00000200/finished.json      published last: the number of workers, and a transformer's ZeRO stage

Files are loaded with `weights_only`, onto the meta device. That gives the place of each tensor in its file,
so tensors are read one by one from any storage, and no process needs room for a whole checkpoint.
"""

from __future__ import annotations

import json
import math
import pickle
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Self

import pyarrow as pa
import torch
from torch import Tensor

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.lazy import LazyMapping
from nextscale.infra.manifest import read_table
from nextscale.jobs.models.load import model_folder
from nextscale.jobs.train.checkpoint_files import PT_MARKER
from nextscale.jobs.train.world import SharedError, World
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer

_MOMENTS = ("exp_avg", "exp_avg_sq")

State = dict[str, Any]


@dataclass(frozen=True)
class _Span:
    """Consecutive numbers in a file; `start` is in bytes."""

    uri: str
    start: int
    count: int
    dtype: torch.dtype

    @classmethod
    def of(cls, tensor: Tensor, uri: str) -> Self:
        """The numbers that a tensor on the meta device stands for."""
        start = tensor.untyped_storage()._checkpoint_offset
        assert start is not None, "torch.load sets it on the meta device"
        last = sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True))
        count = last + 1 if tensor.numel() else 0
        return cls(uri, start + int(tensor.storage_offset()) * tensor.itemsize, count, tensor.dtype)

    def read(self) -> Tensor:
        data = storage.read_range(self.uri, self.start, self.count * self.dtype.itemsize)
        return torch.frombuffer(bytearray(data), dtype=self.dtype)


@dataclass(frozen=True)
class _Stored:
    """A tensor whose numbers may be spread over the files of several processes."""

    spans: Sequence[_Span]
    shape: tuple[int, ...]
    stride: tuple[int, ...]

    def read(self) -> Tensor:
        flat = torch.cat([span.read() for span in self.spans])
        return flat.as_strided(self.shape, self.stride).contiguous()


def _read_tensor(stored: Mapping[str, _Stored], name: str) -> Tensor:
    return stored[name].read()


def read_pt(
    run: str, folder: str, world: World, config: TransformerConfig | None
) -> tuple[pa.Table, Mapping[str, Tensor]]:
    """The measurements and tensors of a finished checkpoint; all processes of `world` read it together.

    Args:
        run: the output folder of the training.
        folder: of the checkpoint.
        world: this process and its peers.
        config: of the transformer, whose shards have no names or shapes. None: that of the finished run.

    Raises:
        SharedError: it is damaged, holds more than tensors and plain values, or does not fit the model.
    """
    uris, zero_stage = world.on_first(lambda: _read_marker(folder))
    damaged = world.gather([uri for uri in uris[world.rank :: world.size] if not _is_whole(uri)])
    if first := min((uri for share in damaged for uri in share), default=None):
        raise SharedError(*_unreadable(folder, f"{first.rpartition('/')[2]} is missing or damaged").args)

    def read() -> tuple[pa.Table, Mapping[str, Tensor]]:
        with _explained(folder):
            if zero_stage is None:
                stored = _from_state_dicts(uris[0])
            else:
                stored = _from_shards(uris, zero_stage, config or _published_config(run))
            tensors = LazyMapping(stored, partial(_read_tensor, stored))
            return read_table(storage.join(folder, "metrics.parquet")), tensors

    return world.on_first(read)


def _read_marker(folder: str) -> tuple[list[str], int | None]:
    """The files of a checkpoint, and its ZeRO stage. Without one, rank 0 saved the state for all."""
    with _explained(folder):
        layout = json.loads(storage.read_bytes(storage.join(folder, PT_MARKER)))
        ranks = layout["workers"] if "zero_stage" in layout else 1
        if not 0 < ranks < 10**5:
            raise ValueError(f"{ranks} workers")
        return [storage.join(folder, f"rank-{rank:05d}.pt") for rank in range(ranks)], layout.get(
            "zero_stage"
        )


def _is_whole(uri: str) -> bool:
    """Whether a file agrees with the checksums of its zip archive, which torch does not compare."""
    if not storage.exists(uri):
        return False
    try:
        with storage.open_input(uri) as stream, zipfile.ZipFile(stream) as archive:
            return archive.testzip() is None
    except zipfile.BadZipFile:
        return False


def _load(uri: str) -> State:
    with storage.open_input(uri) as stream:
        state: State = torch.load(stream, map_location="meta", weights_only=True)
    return state


def _published_config(run: str) -> TransformerConfig:
    with model_folder(run, ".json") as folder:
        return TransformerConfig.load(folder)


def _from_state_dicts(uri: str) -> dict[str, _Stored]:
    """The tensors of the tokenizer's or the semantic encoder's training."""
    state = _load(uri)
    tensors = _of_encoder(state) if "encoder" in state else _of_tokenizer(state)
    return {name: _Stored([_Span.of(t, uri)], tuple(t.shape), t.stride()) for name, t in tensors.items()}


def _of_encoder(state: State) -> dict[str, Tensor]:
    """Muon had the matrices that are not embedding tables, AdamW all other weights."""
    weights, (muon, adam) = state["encoder"], state["optimizers"]
    tables = ("token_embedding.weight", "position_embedding.weight")
    matrices = {name: w for name, w in weights.items() if w.ndim == 2 and not name.endswith(tables)}
    others = {name: w for name, w in weights.items() if name not in matrices}
    return {**weights, **_moments(matrices, muon), **_moments(others, adam)}


def _of_tokenizer(state: State) -> dict[str, Tensor]:
    """Adam had all weights of the tokenizer, or in the last stage those of the pixel decoder."""
    parts = {
        part: {f"{part}.{name}": weight for name, weight in state.get(part, {}).items()}
        for part in ("tokenizer", "discriminator", "average")
    }
    trained = {name: w for name, w in parts["tokenizer"].items() if name != "tokenizer.code_use"}
    if len(trained) != len(state["optimizer"]["param_groups"][0]["params"]):
        trained = {name: w for name, w in trained.items() if name.startswith("tokenizer.pixel_decoder.")}
    tensors = {name: weight for weights in parts.values() for name, weight in weights.items()}
    tensors |= _moments(trained, state["optimizer"])
    if parts["discriminator"]:
        tensors |= _moments(parts["discriminator"], state["discriminator_optimizer"])
    return tensors


def _moments(weights: Mapping[str, Tensor], optimizer: State) -> dict[str, Tensor]:
    """An optimizer's tensors as `<weight>/<moment>`; it has numbered the weights in this order."""
    (group,) = optimizer["param_groups"]
    return {
        f"{name}/{moment}": value
        for name, number in zip(weights, group["params"], strict=True)
        for moment, value in optimizer["state"].get(number, {}).items()
    }


def _from_shards(uris: Sequence[str], zero_stage: int, config: TransformerConfig) -> dict[str, _Stored]:
    """The trained weights of a transformer and their moments, from the shards of all processes."""
    shards = [_flat_groups(uri, zero_stage) for uri in uris]
    locate = _in_split_weights if zero_stage == 3 else _in_split_groups
    with torch.device("meta"):
        model = NextScaleTransformer(config)
    for trained in (dict(model.named_parameters()), model.new_parameters()):  # `trainable: all` or `new`
        groups = [
            {name: weight.numel() for name, weight in trained.items() if (weight.ndim >= 2) == is_matrix}
            for is_matrix in (True, False)
        ]
        found = {suffix: locate(groups, [shard[suffix] for shard in shards]) for suffix in shards[0]}
        if all(found.values()):
            return {
                name + suffix: _Stored(spans[name], tuple(weight.shape), weight.stride())
                for name, weight in trained.items()
                for suffix, spans in found.items()
            }
    raise ValueError("its weights belong to a different model")


def _flat_groups(uri: str, zero_stage: int) -> dict[str, list[_Span]]:
    """A process's flattened parameter groups, by the suffix of their names: weights, then each moment."""
    state = _load(uri)
    if zero_stage == 3:
        weights, adam = state["fp32_flat_groups"], state["optimizer_state_dict"]["state"]
    else:
        weights, adam = state["single_partition_of_fp32_groups"], state["base_optimizer_state"]["state"]
    found = {"": [_Span.of(flat, uri) for flat in weights]}
    for moment in _MOMENTS:
        # Only the moments were stored with the padding at their end.
        found[f"/{moment}"] = [
            replace(_Span.of(adam[number][moment], uri), count=flat.numel())
            for number, flat in enumerate(weights)
        ]
    return found


def _in_split_groups(
    groups: Sequence[dict[str, int]], ranks: Sequence[list[_Span]]
) -> dict[str, list[_Span]]:
    """Where weights of these sizes are in ZeRO 1 and 2, which split each flattened group among the ranks.

    Returns:
        Nothing if the sizes do not add up.
    """
    cut = [_cut(spans, sizes) for sizes, spans in zip(groups, zip(*ranks, strict=True), strict=True)]
    return {name: spans for group in cut for name, spans in group.items()} if all(cut) else {}


def _in_split_weights(
    groups: Sequence[dict[str, int]], ranks: Sequence[list[_Span]]
) -> dict[str, list[_Span]]:
    """The same for ZeRO 3, which pads each weight and splits it evenly among the ranks."""
    sizes = {name: size for group in groups for name, size in group.items()}
    shares = {name: math.ceil(size / len(ranks)) for name, size in sizes.items()}
    cut = [_cut(spans, shares) for spans in ranks]
    return {name: [span for rank in cut for span in rank[name]] for name in sizes} if all(cut) else {}


def _cut(spans: Sequence[_Span], sizes: Mapping[str, int]) -> dict[str, list[_Span]]:
    """Consecutive spans cut into named parts; nothing unless the sizes add up to theirs."""
    if sum(sizes.values()) != sum(span.count for span in spans):
        return {}
    rest = [span for span in reversed(spans) if span.count]
    parts: dict[str, list[_Span]] = {name: [] for name in sizes}
    for name, size in sizes.items():
        while size:
            span = rest.pop()
            taken = min(size, span.count)
            parts[name].append(replace(span, count=taken))
            if taken < span.count:
                start = span.start + taken * span.dtype.itemsize
                rest.append(replace(span, start=start, count=span.count - taken))
            size -= taken
    return parts


@contextmanager
def _explained(folder: str) -> Iterator[None]:
    """Turn errors about the content of a checkpoint into one line."""
    try:
        yield
    except pickle.UnpicklingError as error:
        raise _unreadable(folder, "it holds pickled objects, which could run code") from error
    except (ValueError, LookupError, TypeError, AttributeError, RuntimeError) as error:
        raise _unreadable(folder, str(error).partition("\n")[0]) from error


def _unreadable(folder: str, why: str) -> UserError:
    fix = "Restore it from a copy, or move this folder elsewhere to continue without it"
    return UserError(f"this checkpoint of release 0.1.0 cannot be read ({why})", folder, fix)
