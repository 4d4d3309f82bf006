"""Run Muon on the flat shards of DeepSpeed's ZeRO 1 and 2.

ZeRO gives each process a slice of a group's concatenated matrices, but Muon orthogonalises whole matrices.
Each process therefore updates the momentum of its slice, and the processes exchange the resulting directions.
A process then orthogonalises only the matrices that overlap its slice.

Shapes: S elements of a shard, A elements of all shards, I inputs and O outputs of a linear layer.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor

from nextscale.jobs.common.training.optimizers.groups import BETAS, MOMENTS
from nextscale.jobs.common.training.optimizers.muon import group_by_shape, orthogonalise_all, update_scale
from nextscale.jobs.common.training.process_group import World

MATRICES = "matrices"
"""The key in a parameter group for the model's matrices, because DeepSpeed replaces `params` by a shard."""


@torch.no_grad()
def update_shard(
    group: dict[str, Any], state: Mapping[Tensor, Any], world: World, dtype: torch.dtype
) -> None:
    """Apply one Muon update to this process's shard of a parameter group. All processes must call this.

    Args:
        group: the optimizer's parameter group, whose only parameter is the flat fp32 shard [S].
        state: the optimizer's state. The shard's two moments are kept as `GroupedOptimizer` saves them, so
            that a training can resume with either optimizer.
        dtype: the dtype in which the updates are orthogonalised.
    """
    (shard_S,) = group["params"]
    mean_S, squares_S = (state[shard_S][name] for name in MOMENTS)
    mean_S.lerp_(shard_S.grad, 1 - BETAS[0])
    torch.square(mean_S, out=squares_S)
    directions_A = shard_S.new_empty(world.size * len(shard_S))
    torch.distributed.all_gather(list(directions_A.chunk(world.size)), shard_S.grad.lerp(mean_S, BETAS[0]))
    shard_S.mul_(1 - group["lr"] * group["weight_decay"])
    # A matrix without a mapping lies entirely in the shards of other processes.
    own = [matrix_OI for matrix_OI in group[MATRICES] if matrix_OI._hp_mapping is not None]

    for matrices in group_by_shape(own, stacked=shard_S.is_cuda):
        directions, fragments, ranges = [], [], []
        for matrix_OI in matrices:
            in_shard, in_matrix = (
                matrix_OI._hp_mapping.hp_fragment_address,
                matrix_OI._hp_mapping.lp_fragment_address,
            )
            start = world.rank * len(shard_S) + in_shard.start - in_matrix.start
            directions.append(directions_A[start : start + matrix_OI.numel()].view_as(matrix_OI))
            fragments.append(shard_S.narrow(0, in_shard.start, in_shard.numel))
            ranges.append(slice(in_matrix.start, in_matrix.start + in_matrix.numel))
        updates = orthogonalise_all(directions, dtype, stacked=shard_S.is_cuda)
        steps = [update_OI.flatten()[part] for update_OI, part in zip(updates, ranges, strict=True)]
        torch._foreach_add_(fragments, steps, alpha=-update_scale(group["lr"], matrices[0]))
