"""Read the `.pt` checkpoints of format 1 as named weights and optimizer state. No file is changed.

    step-00000200/rank-00000.pt      a transformer's ZeRO shard, or the state dicts of another training
    step-00000200/metrics.parquet
    step-00000200/finished.json      published last: the number of workers, and a transformer's ZeRO stage

Files are loaded with `weights_only`, onto the meta device. That gives each tensor's offset in its file, so
tensors can be read one by one from any storage, and no process holds a whole checkpoint in memory.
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

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.lazy import LazyMapping
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.common.models.output_folders import model_folder
from nextscale.jobs.common.training.checkpoints.files import PT_MARKER
from nextscale.jobs.common.training.process_group import SharedError, World
from nextscale.model.meta_init import init_on_meta
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer

_ADAM_STATE_KEYS = ("exp_avg", "exp_avg_sq")

State = dict[str, Any]


@dataclass(frozen=True)
class _Span:
    """A contiguous run of `count` tensor elements in a file, starting at the byte offset `start`."""

    uri: str
    start: int
    count: int
    dtype: torch.dtype

    @classmethod
    def of(cls, tensor: Tensor, uri: str) -> Self:
        """Return the span of the checkpoint file that holds a meta tensor's data."""
        start = tensor.untyped_storage()._checkpoint_offset
        assert start is not None, "torch.load sets it on the meta device"
        last = sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True))
        count = last + 1 if tensor.numel() else 0
        return cls(uri, start + int(tensor.storage_offset()) * tensor.itemsize, count, tensor.dtype)

    def read(self) -> Tensor:
        data = storage.read_range(self.uri, self.start, self.count * self.dtype.itemsize)
        return torch.frombuffer(bytearray(data), dtype=self.dtype)


@dataclass(frozen=True)
class _StoredTensor:
    """A tensor in a checkpoint, whose elements may be spread over the files of several ranks."""

    spans: Sequence[_Span]
    shape: tuple[int, ...]
    stride: tuple[int, ...]

    def read(self) -> Tensor:
        flat = torch.cat([span.read() for span in self.spans])
        return flat.as_strided(self.shape, self.stride).contiguous()


def _read_tensor(stored: Mapping[str, _StoredTensor], name: str) -> Tensor:
    return stored[name].read()


def read_pt(
    run: str, folder: str, world: World, config: TransformerConfig | None
) -> tuple[pa.Table, Mapping[str, Tensor]]:
    """Open a finished checkpoint in format 1, and return its metrics table and lazily read tensors.

    All processes of `world` must call this function together.

    Args:
        run: the output folder of the training.
        folder: the folder of the checkpoint.
        world: this process and its peers.
        config: the transformer's configuration, needed because the shards store no names or shapes. If None,
            the configuration of the finished run is used.

    Raises:
        SharedError: the checkpoint is damaged, holds objects other than tensors and plain values, or does not
            match the model.
    """
    uris, zero_stage = world.on_first(lambda: _read_marker(folder))
    damaged = world.gather([uri for uri in uris[world.rank :: world.size] if not _is_intact(uri)])
    if first := min((uri for share in damaged for uri in share), default=None):
        raise SharedError(
            *_unreadable_error(folder, f"{first.rpartition('/')[2]} is missing or damaged").args
        )

    def read() -> tuple[pa.Table, Mapping[str, Tensor]]:
        with _explain_errors(folder):
            if zero_stage is None:
                stored = _from_state_dicts(uris[0])
            else:
                stored = _from_shards(uris, zero_stage, config or _published_config(run))
            tensors = LazyMapping(stored, partial(_read_tensor, stored))
            return read_table(storage.join(folder, "metrics.parquet")), tensors

    return world.on_first(read)


def _read_marker(folder: str) -> tuple[list[str], int | None]:
    """Return the URIs of a checkpoint's rank files and its ZeRO stage, from `finished.json`.

    If the ZeRO stage is None, rank 0 saved the whole state in one file.
    """
    with _explain_errors(folder):
        layout = json.loads(storage.read_bytes(storage.join(folder, PT_MARKER)))
        ranks = layout["workers"] if "zero_stage" in layout else 1
        if not 0 < ranks < 10**5:
            raise ValueError(f"{ranks} workers")
        return [storage.join(folder, f"rank-{rank:05d}.pt") for rank in range(ranks)], layout.get(
            "zero_stage"
        )


def _is_intact(uri: str) -> bool:
    """Return whether a file exists and matches its zip checksums, which torch does not verify."""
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


def _from_state_dicts(uri: str) -> dict[str, _StoredTensor]:
    """Locate the tensors, by name, in a checkpoint of the image tokenizer or of the semantic encoder."""
    state = _load(uri)
    tensors = _encoder_tensors(state) if "encoder" in state else _tokenizer_tensors(state)
    return {
        name: _StoredTensor([_Span.of(t, uri)], tuple(t.shape), t.stride()) for name, t in tensors.items()
    }


def _encoder_tensors(state: State) -> dict[str, Tensor]:
    """Return the semantic encoder's weights and optimizer state from its checkpoint, by name.

    Muon optimised the matrices other than embedding tables, and AdamW all other weights.
    """
    weights, (muon, adam) = state["encoder"], state["optimizers"]
    tables = ("token_embedding.weight", "position_embedding.weight")
    matrices = {name: w for name, w in weights.items() if w.ndim == 2 and not name.endswith(tables)}
    others = {name: w for name, w in weights.items() if name not in matrices}
    return {**weights, **_optimizer_state(matrices, muon), **_optimizer_state(others, adam)}


def _tokenizer_tensors(state: State) -> dict[str, Tensor]:
    """Return the weights and optimizer state in an image tokenizer's training checkpoint, by name.

    Adam optimised all weights of the tokenizer, or only the pixel decoder's in the last stage.
    """
    parts = {
        part: {f"{part}.{name}": weight for name, weight in state.get(part, {}).items()}
        for part in ("tokenizer", "discriminator", "average")
    }
    trained = {name: w for name, w in parts["tokenizer"].items() if name != "tokenizer.code_use"}
    if len(trained) != len(state["optimizer"]["param_groups"][0]["params"]):
        trained = {name: w for name, w in trained.items() if name.startswith("tokenizer.pixel_decoder.")}
    tensors = {name: weight for weights in parts.values() for name, weight in weights.items()}
    tensors |= _optimizer_state(trained, state["optimizer"])
    if parts["discriminator"]:
        tensors |= _optimizer_state(parts["discriminator"], state["discriminator_optimizer"])
    return tensors


def _optimizer_state(weights: Mapping[str, Tensor], optimizer: State) -> dict[str, Tensor]:
    """Return an optimizer's state tensors under names such as `<weight>/exp_avg`.

    `weights` must be in the order in which the optimizer numbered them.
    """
    (group,) = optimizer["param_groups"]
    return {
        f"{name}/{moment}": value
        for name, number in zip(weights, group["params"], strict=True)
        for moment, value in optimizer["state"].get(number, {}).items()
    }


def _from_shards(uris: Sequence[str], zero_stage: int, config: TransformerConfig) -> dict[str, _StoredTensor]:
    """Locate a transformer's trained weights and optimizer state, by name, in all ranks' ZeRO shards."""
    shards = [_flat_groups(uri, zero_stage) for uri in uris]
    locate = _locate_in_zero_3 if zero_stage == 3 else _locate_in_zero_1_or_2
    with init_on_meta():
        model = NextScaleTransformer(config)
    # The checkpoint was trained with either `trainable: all` or `trainable: new`.
    for trained in (dict(model.named_parameters()), model.new_parameters()):
        groups = [
            {name: weight.numel() for name, weight in trained.items() if (weight.ndim >= 2) == is_matrix}
            for is_matrix in (True, False)
        ]
        found = {suffix: locate(groups, [shard[suffix] for shard in shards]) for suffix in shards[0]}
        if all(found.values()):
            return {
                name + suffix: _StoredTensor(spans[name], tuple(weight.shape), weight.stride())
                for name, weight in trained.items()
                for suffix, spans in found.items()
            }
    raise ValueError("its weights belong to a different model")


def _flat_groups(uri: str, zero_stage: int) -> dict[str, list[_Span]]:
    """Locate the flattened parameter groups in one rank's ZeRO shard.

    The keys are name suffixes: "" for the weights, and `/exp_avg` and `/exp_avg_sq` for Adam's state.
    """
    state = _load(uri)
    if zero_stage == 3:
        weights, adam = state["fp32_flat_groups"], state["optimizer_state_dict"]["state"]
    else:
        weights, adam = state["single_partition_of_fp32_groups"], state["base_optimizer_state"]["state"]
    found = {"": [_Span.of(flat, uri) for flat in weights]}
    for moment in _ADAM_STATE_KEYS:
        # Only the optimizer state was stored with trailing padding, so it is cut to the length of the
        # weights.
        found[f"/{moment}"] = [
            replace(_Span.of(adam[number][moment], uri), count=flat.numel())
            for number, flat in enumerate(weights)
        ]
    return found


def _locate_in_zero_1_or_2(
    groups: Sequence[dict[str, int]], ranks: Sequence[list[_Span]]
) -> dict[str, list[_Span]]:
    """Locate each weight in ZeRO 1 or 2 shards, which split each flattened group among the ranks.

    Returns:
        The file spans of each weight by name, or {} if the sizes in `groups` do not match the shards.
    """
    cut = [_split_spans(spans, sizes) for sizes, spans in zip(groups, zip(*ranks, strict=True), strict=True)]
    return {name: spans for group in cut for name, spans in group.items()} if all(cut) else {}


def _locate_in_zero_3(
    groups: Sequence[dict[str, int]], ranks: Sequence[list[_Span]]
) -> dict[str, list[_Span]]:
    """Locate each weight in ZeRO 3 shards, which pad each weight and split it evenly among the ranks.

    Returns:
        The file spans of each weight by name, or {} if the sizes in `groups` do not match the shards.
    """
    sizes = {name: size for group in groups for name, size in group.items()}
    shares = {name: math.ceil(size / len(ranks)) for name, size in sizes.items()}
    cut = [_split_spans(spans, shares) for spans in ranks]
    return {name: [span for rank in cut for span in rank[name]] for name in sizes} if all(cut) else {}


def _split_spans(spans: Sequence[_Span], sizes: Mapping[str, int]) -> dict[str, list[_Span]]:
    """Split consecutive file spans into named parts of the given sizes, or return {} if the totals differ."""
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
def _explain_errors(folder: str) -> Iterator[None]:
    """Convert errors from parsing a checkpoint into a `UserError` with a one-line message."""
    try:
        yield
    except pickle.UnpicklingError as error:
        raise _unreadable_error(folder, "it holds pickled objects, which could run code") from error
    except (ValueError, LookupError, TypeError, AttributeError, RuntimeError) as error:
        raise _unreadable_error(folder, str(error).partition("\n")[0]) from error


def _unreadable_error(folder: str, why: str) -> UserError:
    fix = "Restore it from a copy, or move this folder elsewhere to continue without it"
    return UserError(f"this checkpoint in format 1 cannot be read ({why})", folder, fix)
