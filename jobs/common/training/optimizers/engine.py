"""Update the transformer's weights, with plain PyTorch or with the optimizer sharded by DeepSpeed.

Ranks hold different numbers of tokens, so the loss is normalised by the total token weight over all ranks.
The gradients then equal those of a single process with all the data. The optimizer works on fp32 weights. To
compute in bf16 or fp16, DeepSpeed keeps a copy of the weights in that dtype, and plain PyTorch uses autocast.
In fp16, both scale the loss as `precision.py` describes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, Protocol

import torch
from torch import Tensor, nn
from torch.nn import functional

from nextscale.jobs.common.media.tensors import mixed_precision
from nextscale.jobs.common.training.checkpoints.reading import WIDTH_SCALED
from nextscale.jobs.common.training.checkpoints.tensor_shards import NamedTensor, TensorShard
from nextscale.jobs.common.training.divergence import is_sound
from nextscale.jobs.common.training.optimizers.batch_threads import BatchThreads
from nextscale.jobs.common.training.optimizers.deepspeed_setup import (
    MOST_IN_BUCKET,
    MOST_IN_LONE_BUCKET,
    import_deepspeed,
    initialize,
    overlapped_bucket,
)
from nextscale.jobs.common.training.optimizers.groups import (
    BETAS,
    MOMENTS,
    OPTIMIZER,
    GroupedOptimizer,
    parameter_groups,
    set_rates,
)
from nextscale.jobs.common.training.optimizers.micro_batches import MicroBatches
from nextscale.jobs.common.training.optimizers.settings import ADAMW, OPTIMIZERS
from nextscale.jobs.common.training.optimizers.sharded_muon import MATRICES
from nextscale.jobs.common.training.precision import (
    GROWTH_INTERVAL,
    INITIAL_SCALE,
    MIN_SCALE,
    SCALE_STATE,
    LossScale,
    read_loss_scale,
)
from nextscale.jobs.common.training.process_group import World
from nextscale.model.meta_init import allocate
from nextscale.model.transformer.loading.checkpoint import save_model
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.decoder import DecoderLayer
from nextscale.model.transformer.network.experts import Experts
from nextscale.model.transformer.network.lora import merge_lora
from nextscale.model.transformer.network.token_rows import merge_rows

GRADIENT_CLIP = 1.0


Loss = Callable[[NextScaleTransformer, Any], Any]
"""A function from the model and a batch to a dataclass of tensors, whose `loss_sum` is minimised."""


class Engine(Protocol):
    """A transformer with its optimizer, which runs training steps and saves and restores their state.

    Batches are of the type `PackedBatch`, unless the engine was started with a custom loss.
    """

    loss_scale: LossScale | None
    """The state of loss scaling before the next update, or None unless the engine computes in fp16."""

    def update(
        self, batches: Sequence[Any], total_weight: float, rate: float, most_norm: float = math.inf
    ) -> tuple[list[Any], float]:
        """Run one optimizer step, unless the gradient norm is above `most_norm` or not finite.

        Args:
            batches: this process's batches for the step, on the CPU. A GPU joins as many packs as fit.
            total_weight: the sum of the loss weights of all tokens in the step, over all processes.
            rate: the learning rate.
            most_norm: the maximum gradient norm, before clipping.

        Returns:
            The loss report of each batch on the CPU, and the global gradient norm before clipping. The norm
            is without the loss scale, and is not finite if the gradient overflowed.
        """
        ...

    def measure(self, batches: Sequence[Any]) -> list[Any]:
        """Return the loss report of each batch on the CPU, without updating the weights.

        Every process must pass the same number of batches.
        """
        ...

    def tensors(self) -> Iterator[tuple[str, Tensor]]:
        """Yield the trainable fp32 weights by name, and their optimizer state as `<name>/<state key>`.

        In fp16, the loss scale follows as `SCALE_STATE`. A model with `width_scaled` adds that mark.
        """
        ...

    def local_tensors(self) -> Iterator[NamedTensor]:
        """Yield the part of each of `tensors()` that this process holds, without gathering anything."""
        ...

    def restore(self, tensors: Mapping[str, Tensor], steps: int) -> None:
        """Restore the weights and optimizer state that `tensors()` yielded after `steps` updates.

        The number of processes may differ from the number that saved the state.
        """
        ...

    def save_model(self, folder: str) -> None:
        """Gather the fp32 weights, merge any LoRA into them, and write the model to `folder` on rank 0."""
        ...


def start_engine(
    model: NextScaleTransformer,
    world: World,
    zero_stage: int | None,
    weight_decay: float,
    batches: int,
    dtype: torch.dtype = torch.float32,
    new_rate: float = 1.0,
    offload: bool = False,
    loss: Loss | None = None,
    decay_embeddings: bool = False,
    embedding_rate: float = 1.0,
    muon: bool = False,
    weights: Mapping[str, Tensor] | None = None,
    threads: int = 1,
    optimizer: str = ADAMW,
    max_pack: int = 0,
) -> Engine:
    """Create the `Engine` that trains a transformer.

    Args:
        model: the transformer, which is moved to the device. With DeepSpeed, it is also converted to `dtype`.
            All processes start from rank 0's weights, so the other ranks may pass a model on the meta device.
        world: this process and its peers.
        zero_stage: the ZeRO stage, which shards the optimizer state (1), also the gradients (2), or also the
            weights (3). None trains without DeepSpeed, which is faster for a single process on a CPU.
        weight_decay: the weight decay of matrices.
        batches: the number of micro-batches per process and step.
        dtype: the dtype to compute in: fp32, bf16 or fp16. All processes must pass the same.
        new_rate: the learning rate of the weights added for images, relative to that of the other weights.
        offload: whether DeepSpeed keeps and updates the fp32 weights and optimizer state in CPU memory.
        loss: the function to minimise, given the model and a batch. None uses the model's own loss.
        decay_embeddings: whether `weight_decay` also applies to embeddings.
        embedding_rate: the learning rate of the text embeddings, relative to that of the other weights. 0
            freezes them, and rows that `train_rows` has separated then learn like the other weights.
        muon: the earlier way to pass `optimizer="sharded_muon"`.
        weights: on rank 0, the original fp32 weights, if the model has already been cast to a lower
            precision.
        threads: the number of batches that a CPU processes at once, with one thread each. It applies only
            without DeepSpeed.
        optimizer: the name of an entry of `OPTIMIZERS`.
        max_pack: the most positions of a pack, by which a GPU decides how many packs it runs at once. With 0,
            the longest pack of the second step decides.

    Raises:
        ValueError: the optimizer is unknown, or does not support `zero_stage` or `offload`.
    """
    optimizer = "sharded_muon" if muon else optimizer
    if (spec := OPTIMIZERS.get(optimizer)) is None:
        raise ValueError(f"unknown optimizer {optimizer!r}; choose from {', '.join(OPTIMIZERS)}")
    can_shard = optimizer == ADAMW or spec.update_shard is not None
    if zero_stage is not None and not (can_shard and spec.accepts(zero_stage, offload)):
        raise ValueError(f"optimizer {optimizer} does not support {zero_stage=} with {offload=}")
    if not embedding_rate:
        model.model.embed_tokens.weight.requires_grad_(False)
    if weights is None:
        weights = {name: p.data for name, p in model.named_parameters() if world.rank == 0}
    stored = torch.float32 if zero_stage is None else dtype
    allocate(model, world.device, stored)
    model.to(world.device, stored)
    groups = parameter_groups(model, weight_decay, new_rate, embedding_rate, decay_embeddings, optimizer)
    micro_batches = MicroBatches(model, world, dtype, max_pack)
    if zero_stage is None:
        return _LocalEngine(model, groups, world, dtype, loss, micro_batches, threads)
    return _ZeroEngine(
        model, groups, world, zero_stage, batches, dtype, offload, loss, micro_batches, weights
    )


class _LocalEngine:
    """An engine without DeepSpeed, in which every process holds the whole model in fp32.

    Nothing is sharded, so a single process has no overhead.
    """

    def __init__(
        self,
        model: NextScaleTransformer,
        groups: list[dict[str, Any]],
        world: World,
        dtype: torch.dtype,
        loss: Loss | None,
        micro_batches: MicroBatches,
        threads: int = 1,
    ) -> None:
        self._model, self._world, self._dtype, self._loss = model, world, dtype, loss
        self._micro_batches, is_scaled = micro_batches, dtype == torch.float16
        self._threads = BatchThreads(threads) if threads > 1 and not is_scaled else None
        self.loss_scale = LossScale(INITIAL_SCALE, 0) if is_scaled else None
        world.copy_from_first(model.parameters())
        stacked = threads > 1 or world.device.type == "cuda" or bool(model.lora_scale)
        self._optimizer = GroupedOptimizer(groups, dtype, stacked)
        # Each process computes Muon's updates itself, and different GPU models round them differently.
        self._replicas_drift = world.size > 1 and world.has_mixed_devices()

    def _forward(self, batch: Any) -> Any:
        # Autocast caches its copies of the weights until the block ends, so the block must not span updates.
        with mixed_precision(self._world.device, self._dtype):
            return self._model(batch.to(self._world.device), self._loss)

    def update(
        self, batches: Sequence[Any], total_weight: float, rate: float, most_norm: float = math.inf
    ) -> tuple[list[Any], float]:
        reports, trained, joined = [], _trainable(self._model).values(), self._micro_batches.join(batches)
        scale = self.loss_scale.scale if self.loss_scale else 1.0
        if self._threads and len(joined) > 1:
            reports = self._threads.accumulate_gradients(self._forward, joined, list(trained), total_weight)
        else:
            for batch in joined:
                reports.append(self._forward(batch))
                torch.autograd.backward(reports[-1].loss_sum / (total_weight / scale))
        if self._world.size > 1:
            for p in trained:
                p.grad = torch.zeros_like(p) if p.grad is None else p.grad
                torch.distributed.all_reduce(p.grad)
        gradients = [p.grad for p in trained if p.grad is not None]
        # This is the update's only wait for a GPU's computations.
        reports, (scaled_norm,) = _copy_to_cpu(reports, _compute_norm(gradients))
        norm = float(scaled_norm) / scale
        if self.loss_scale and not _has_forward_overflow(self._world, reports, norm):
            self.loss_scale = self.loss_scale.advance(has_overflowed=not math.isfinite(norm))
        set_rates(self._optimizer, rate)
        if is_sound(norm, most_norm):
            clipping = GRADIENT_CLIP / (norm + 1e-6) if norm > GRADIENT_CLIP else 1.0
            if clipping / scale != 1:
                torch._foreach_mul_(gradients, clipping / scale)
            self._optimizer.step()
        if self._replicas_drift:
            self._world.copy_from_first(trained)
        self._model.zero_grad()
        return self._micro_batches.split(reports, batches), norm

    @torch.no_grad()
    def measure(self, batches: Sequence[Any]) -> list[Any]:
        return _copy_to_cpu([self._forward(batch) for batch in batches])[0]

    def tensors(self) -> Iterator[tuple[str, Tensor]]:
        for name, parameter in _trainable(self._model).items():
            yield name, parameter
            for moment, value in self._optimizer.export_state(parameter).items():
                yield f"{name}/{moment}", value
        yield from _list_other_state(self, self._model)

    def local_tensors(self) -> Iterator[NamedTensor]:
        return self.tensors()

    def restore(self, tensors: Mapping[str, Tensor], steps: int) -> None:
        for name, parameter in _trainable(self._model).items():
            parameter.data.copy_(tensors[name])
            self._optimizer.restore_state(name, parameter, tensors, steps)
        if self.loss_scale and (saved := read_loss_scale(tensors)):
            self.loss_scale = LossScale(saved.scale, saved.good_steps % GROWTH_INTERVAL)

    def save_model(self, folder: str) -> None:
        if self._world.rank == 0:
            self._model.save_pretrained(folder)


def zero_config(
    zero_stage: int,
    batches: int,
    dtype: torch.dtype,
    learning: int,
    offload: bool = False,
    overlapped: int | None = None,
) -> dict[str, Any]:
    """Build the DeepSpeed configuration for a model with `learning` trainable parameters.

    If `overlapped` is given, gradients are reduced during the backward pass in buckets of that many elements.
    The other arguments are described in `start_engine`.
    """
    # DeepSpeed allocates a buffer of the bucket size. The default takes 2 GB, even for a small model.
    zero: dict[str, Any] = {"stage": zero_stage, "reduce_bucket_size": min(learning, MOST_IN_BUCKET)}
    if overlapped:
        zero |= {"overlap_comm": True, "reduce_bucket_size": overlapped}
    offloaded = {"offload_optimizer": {"device": "cpu", "pin_memory": True}} if offload else {}
    return {
        "train_micro_batch_size_per_gpu": 1,
        "gradient_accumulation_steps": batches,
        "gradient_clipping": GRADIENT_CLIP,
        "zero_optimization": zero | offloaded,
        # Use torch's AdamW, because DeepSpeed's own takes a minute to compile at first use.
        "zero_allow_untested_optimizer": True,
        "zero_force_ds_cpu_optimizer": False,
        # In `BF16_Optimizer`, each bf16 gradient is freed once it is added to the fp32 ones.
        "bf16": {"enabled": dtype == torch.bfloat16, "immediate_grad_update": True},
        "fp16": {
            "enabled": dtype == torch.float16,
            "initial_scale_power": int(math.log2(INITIAL_SCALE)),
            "loss_scale_window": GROWTH_INTERVAL,
            "hysteresis": 1,
            "min_loss_scale": int(MIN_SCALE),
        },
        # Sums over many ranks and batches lose too much in bf16.
        "data_types": {"grad_accum_dtype": "fp32"},
        "communication_data_type": "fp32",
        # For a mean, ZeRO 2 would divide in bf16. ZeRO 3 does not support a sum, and divides in fp32.
        "gradient_allreduce_op": "sum" if overlapped and zero_stage < 3 else "mean",
        "steps_per_print": 2**31,
        # This timer would wait for the GPU before and after every micro-batch.
        "timers": {"throughput": {"enabled": False}},
    }


class _GuardedAdamW(torch.optim.AdamW):
    """An AdamW that skips its update if the gradient norm is too large.

    The check must happen here, because DeepSpeed knows the norm only just before it calls `step`. The
    parameter groups of other optimizers are passed on to their functions in `shard_updates`.
    """

    is_sound: Callable[[], bool]
    shard_updates: Mapping[str, Callable[[dict[str, Any], Mapping[Tensor, Any]], None]]

    def step(self, closure: Any = None) -> Any:
        """Update the weights, unless `is_sound` rejects the current gradient."""
        if not self.is_sound():
            return None
        # Depending on the precision, DeepSpeed calls this with all groups or with one at a time.
        groups = self.param_groups
        for group in (one for one in groups if one[OPTIMIZER] != ADAMW):
            self.shard_updates[group[OPTIMIZER]](group, self.state)
        self.param_groups = [one for one in groups if one[OPTIMIZER] == ADAMW]
        try:
            return super().step(closure)
        finally:
            self.param_groups = groups


class _ZeroEngine:
    """An engine that trains with DeepSpeed ZeRO, which shards the optimizer state over the processes."""

    def __init__(
        self,
        model: NextScaleTransformer,
        groups: list[dict[str, Any]],
        world: World,
        zero_stage: int,
        batches: int,
        dtype: torch.dtype,
        offload: bool,
        loss: Loss | None,
        micro_batches: MicroBatches,
        weights: Mapping[str, Tensor],
    ) -> None:
        deepspeed = import_deepspeed(world.device)
        self._loss, self._micro_batches = loss, micro_batches
        self._model, self._world, self._zero_stage, self._offload = model, world, zero_stage, offload
        if model.model.pieces and zero_stage == 3:
            # The hooks that gather parameters cannot be compiled, so they run outside a layer and gather all
            # of it.
            deepspeed.utils.set_z3_leaf_modules(model, [DecoderLayer])
        elif model.config.experts and zero_stage == 3:
            # The router and all experts are gathered together, whichever experts a process happens to use.
            deepspeed.utils.set_z3_leaf_modules(model, [Experts])
        shapes = {name: parameter.shape for name, parameter in _trainable(model).items()}
        self._frozen = {name: weight for name, weight in weights.items() if name not in shapes}
        sizes = [shape.numel() for shape in shapes.values()]
        # A single process has no communication to overlap, and CPUs have no second stream. GPUs that compute
        # in fp32 get the same settings as CPUs.
        overlapped = overlapped_bucket(sizes) if world.size > 1 and dtype != torch.float32 else None
        self._most_norm = math.inf
        self._norm: float | None = None
        groups = [
            group | {MATRICES: list(group["params"])} if group[OPTIMIZER] != ADAMW else group
            for group in groups
        ]
        guarded = _GuardedAdamW(groups, betas=BETAS, fused=offload or world.device.type == "cuda")
        guarded.is_sound = lambda: self._read_norm() <= self._most_norm
        guarded.shard_updates = {
            name: partial(resolve_name(spec.update_shard), world=world, dtype=dtype)
            for name, spec in OPTIMIZERS.items()
            if spec.update_shard
        }
        config = zero_config(zero_stage, batches, dtype, sum(sizes), offload, overlapped)
        if (world.size, dtype, zero_stage) == (1, torch.float16, 1):
            config["zero_optimization"]["reduce_bucket_size"] = min(sum(sizes), MOST_IN_LONE_BUCKET)
        self._engine = initialize(model, guarded, config)  # also broadcasts rank 0's model to the other ranks
        optimizer = self._engine.optimizer
        for shard in _shards(optimizer):
            moments = {moment: torch.zeros_like(shard) for moment in MOMENTS}
            optimizer.optimizer.state[shard] = {"step": torch.tensor(0.0, device=shard.device), **moments}
        if zero_stage < 3:
            # Link each parameter to its optimizer state now. DeepSpeed would do so after updating the first
            # parameter group, when the second group has no state yet.
            optimizer._lazy_init_hp_params_optimizer_state()
        if dtype != torch.float32:  # DeepSpeed made its fp32 weights from the rounded ones
            self._assign(world.read_on_first(weights, shapes))
        self.loss_scale = LossScale(INITIAL_SCALE, 0) if dtype == torch.float16 else None
        if self.loss_scale:  # The loop stops at that scale, with an error that says what to change.
            optimizer.loss_scaler.raise_error_at_min_scale = False

    def update(
        self, batches: Sequence[Any], total_weight: float, rate: float, most_norm: float = math.inf
    ) -> tuple[list[Any], float]:
        self._most_norm, self._norm = most_norm, None
        set_rates(self._engine.optimizer, rate)
        reports, joined = [], self._micro_batches.join(batches)
        # DeepSpeed may average the gradients over ranks, but the loss is defined as a sum.
        divided_by = self._world.size if self._engine.gradient_average else 1
        for number, batch in enumerate(joined, 1):
            # DeepSpeed passes the boundary to its optimizer before the backward pass only if the model
            # returns bare tensors, so set it explicitly.
            self._engine.set_gradient_accumulation_boundary(number == len(joined))
            report = self._engine(batch.to(self._world.device), self._loss)
            loss = report.loss_sum * (divided_by / total_weight)
            self._engine.backward(loss, scale_wrt_gas=False)
            reports.append(report)
            if number == len(joined):  # After the update, the copy would also wait for the optimizer.
                reports, _ = _copy_to_cpu(reports)
            self._engine.step()  # updates the weights only after the last batch
        has_overflowed = self.loss_scale and self._engine.optimizer.overflow
        norm = math.inf if has_overflowed else self._read_norm()
        if self.loss_scale and _has_forward_overflow(self._world, reports, norm):
            self._set_loss_scale(self.loss_scale)
        elif self.loss_scale:
            scaler = self._engine.optimizer.loss_scaler
            self.loss_scale = LossScale(scaler.cur_scale, scaler.cur_iter - scaler.last_overflow_iter - 1)
        if self._offload and not math.isfinite(norm):
            # DeepSpeed skips the update in this case, but would add the next step's gradients to these.
            gradients = self._engine.optimizer.averaged_gradients
            gradients.update(dict.fromkeys(gradients))
        return self._micro_batches.split(reports, batches), norm

    def _read_norm(self) -> float:
        """Return the step's gradient norm. It is read once, so that nothing waits for the optimizer."""
        if self._norm is None:
            self._norm = float(self._engine.optimizer._global_grad_norm)
        return self._norm

    @torch.no_grad()
    def measure(self, batches: Sequence[Any]) -> list[Any]:
        self._engine.eval()
        reports = [self._engine(batch.to(self._world.device), self._loss) for batch in batches]
        self._engine.train()
        return _copy_to_cpu(reports)[0]

    def tensors(self) -> Iterator[tuple[str, Tensor]]:
        from deepspeed.utils import safe_get_full_fp32_param, safe_get_full_optimizer_state

        for name, parameter in _trainable(self._model).items():
            yield name, safe_get_full_fp32_param(parameter)
            for moment in MOMENTS:
                yield f"{name}/{moment}", safe_get_full_optimizer_state(parameter, moment)
        yield from _list_other_state(self, self._model)

    def local_tensors(self) -> Iterator[NamedTensor]:
        for name, parameter in _trainable(self._model).items():
            for key, moment in ((name, None), *((f"{name}/{one}", one) for one in MOMENTS)):
                shard = self._get_shard(parameter, moment)
                yield key, shard if self._world.size > 1 else shard.values.view(shard.shape)
        yield from _list_other_state(self, self._model)

    def _get_shard(self, parameter: Any, moment: str | None) -> TensorShard:
        """Return this process's shard of a parameter's optimizer state, or of its fp32 weight for None."""
        from deepspeed.utils import safe_get_local_fp32_param, safe_get_local_optimizer_state

        if self._zero_stage == 3:
            padded = (
                safe_get_local_optimizer_state(parameter, moment)
                if moment
                else safe_get_local_fp32_param(parameter)
            )
            start = min(len(padded) * self._world.rank, parameter.ds_numel)
            return TensorShard(padded[: parameter.ds_numel - start], start, tuple(parameter.ds_shape))
        if (link := parameter._hp_mapping) is None:  # Other processes hold all of this parameter.
            return TensorShard(torch.empty(0), 0, tuple(parameter.shape))
        return TensorShard(
            link.get_hp_fragment(moment), link.lp_fragment_address.start, tuple(parameter.shape)
        )

    def restore(self, tensors: Mapping[str, Tensor], steps: int) -> None:
        optimizer = self._engine.optimizer
        for shard in _shards(optimizer):
            optimizer.optimizer.state[shard]["step"].fill_(steps)
        shapes = {
            name: getattr(parameter, "ds_shape", parameter.shape)  # ZeRO 3 leaves parameters empty
            for key, parameter in _trainable(self._model).items()
            for name in (key, *(f"{key}/{moment}" for moment in MOMENTS))
        }
        self._assign(self._world.read_once(tensors, shapes))
        if self.loss_scale and (saved := self._world.on_first(partial(read_loss_scale, tensors))):
            self._set_loss_scale(saved)

    def _set_loss_scale(self, state: LossScale) -> None:
        self.loss_scale, scaler = state, self._engine.optimizer.loss_scaler
        scaler.cur_scale, scaler.cur_iter, scaler.last_overflow_iter = state.scale, state.good_steps, -1

    def _assign(self, tensors: Iterable[tuple[str, Tensor]]) -> None:
        """Overwrite the fp32 weights and optimizer state, then refresh the forward pass's weights."""
        trainable = _trainable(self._model)
        for name, value in tensors:
            parameter, _, moment = name.partition("/")
            self._set(trainable[parameter], value, moment)
        optimizer = self._engine.optimizer
        if self._zero_stage == 3:
            # Every process keeps a full copy of small parameters, and gathers them again only if that copy
            # was released.
            optimizer.checkpoint_event_prologue()
            for low, shard in zip(optimizer.fp16_partitioned_groups_flat, _shards(optimizer), strict=True):
                low.data.copy_(shard.data)
            optimizer.checkpoint_event_epilogue()
        else:
            optimizer.update_lp_params()

    def _set(self, parameter: Any, value: Tensor, moment: str) -> None:
        """Set this process's shard of a parameter's optimizer state, or its weight if `moment` is empty."""
        from deepspeed import utils

        if self._zero_stage == 3:
            size = parameter.ds_tensor.numel()  # the last rank's shard is padded
            padded = functional.pad(value.flatten(), (0, size * self._world.size - value.numel()))
            part = padded[size * self._world.rank :][:size]
            if moment:
                utils.safe_set_local_optimizer_state(parameter, part, moment)
            else:
                utils.safe_set_local_fp32_param(parameter, part)
        elif moment:
            utils.safe_set_full_optimizer_state(parameter, value, moment)
        else:
            utils.safe_set_full_fp32_param(parameter, value)

    def save_model(self, folder: str) -> None:
        from deepspeed.utils import safe_get_full_fp32_param

        weights = dict(self._frozen)
        for name, parameter in _trainable(self._model).items():
            weight = safe_get_full_fp32_param(parameter)  # a collective call, so every rank must make it
            if self._world.rank == 0:
                weights[name] = weight.cpu()
        if self._world.rank == 0:
            merged = merge_rows(merge_lora(weights, self._model.lora_scale))
            save_model(merged, self._model.config, Path(folder))


@contextmanager
def original_linear() -> Iterator[None]:
    """Restore torch's own `functional.linear` when the block ends.

    ZeRO 3 replaces that function for the life of the process. The replacement rounds differently, so later
    results in the process would depend on what it had trained before.
    """
    linear = functional.linear
    try:
        yield
    finally:
        functional.linear = linear


def _compute_norm(gradients: list[Tensor]) -> Tensor:
    """Return the fp64 norm of all gradients together, on their device."""
    if gradients[0].is_cuda:  # A GPU adds squares in a tree, which is exact enough, and needs few launches.
        norms = torch.stack(torch._foreach_norm(gradients))
    else:  # A CPU's sum of this many squares is too inexact in fp32, so only single rows use fp32.
        norms = torch.cat([torch.linalg.vector_norm(gradient, dim=-1).flatten() for gradient in gradients])
    norm: Tensor = torch.linalg.vector_norm(norms, dtype=torch.float64)
    return norm


def _copy_to_cpu(reports: Sequence[Any], *others: Tensor) -> tuple[list[Any], list[Tensor]]:
    """Copy reports and other tensors to the CPU in one transfer, because each transfer waits for a GPU."""
    fields = [{name: x for name, x in vars(one).items() if isinstance(x, Tensor)} for one in reports]
    tensors = [x.detach() for x in (*(x for own in fields for x in own.values()), *others)]
    if tensors and tensors[0].is_cuda:
        values = torch.split(torch.cat([x.flatten() for x in tensors]).cpu(), [x.numel() for x in tensors])
        tensors = [flat.view(x.shape).to(x.dtype) for flat, x in zip(values, tensors, strict=True)]
    copies = iter(tensors)
    copied = [
        replace(one, **{name: next(copies) for name in own}) for one, own in zip(reports, fields, strict=True)
    ]
    return copied, list(copies)


def _has_forward_overflow(world: World, reports: Sequence[Any], norm: float) -> bool:
    """Return whether a step's loss is not finite in any process. All processes must call this together.

    A lower loss scale cannot prevent that, and would only make the gradients of other steps underflow.
    """
    return not math.isfinite(norm) and not world.all(all(one.loss_sum.isfinite() for one in reports))


def _list_other_state(engine: Engine, model: NextScaleTransformer) -> list[tuple[str, Tensor]]:
    """Return a checkpoint's tensors that belong to no weight: the loss scale, and the mark `WIDTH_SCALED`."""
    found = [(SCALE_STATE, engine.loss_scale.to_tensor())] if engine.loss_scale else []
    return found + [(WIDTH_SCALED, torch.zeros(()))] * model.config.width_scaled


def _trainable(model: nn.Module) -> dict[str, nn.Parameter]:
    return {name: parameter for name, parameter in model.named_parameters() if parameter.requires_grad}


def _shards(optimizer: Any) -> list[Tensor]:
    """Return this process's flattened shards of the fp32 weights in a DeepSpeed optimizer."""
    if hasattr(optimizer, "fp32_partitioned_groups_flat"):  # ZeRO 3
        return list(optimizer.fp32_partitioned_groups_flat)
    return [shard for group in optimizer.optimizer.param_groups for shard in group["params"]]
