"""Declare the optimizers that a training stage can use, with one entry of `OPTIMIZERS` each.

To add an optimizer, write a function that builds it, and add its entry. The recipe's choices, the engines,
checkpoints and memory estimates read this table. Functions are given by name, because Dagster loads this
module and must not import torch.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Literal


@dataclass(frozen=True, kw_only=True)
class OptimizerSpec:
    """The description of one optimizer: how to build it, what it saves, and how DeepSpeed can shard it."""

    build: str
    """The function `(groups, dtype, stacked) -> torch.optim.Optimizer`, as `module:function`."""
    matrices_only: bool
    """Whether the optimizer updates only the decoder's matrices, and leaves the other weights to AdamW."""
    state: Mapping[str, str]
    """A map from each tensor's name in a checkpoint to its key in the optimizer's state.

    Each tensor has the shape of its parameter, and starts at zero.
    """
    max_zero_stage: int = 0
    """The highest ZeRO stage that the optimizer supports. With 0, the training does not use DeepSpeed."""
    can_offload: bool = False
    """Whether DeepSpeed can keep the optimizer's state in CPU memory."""
    update_shard: str | None = None
    """The function that updates a flat shard under DeepSpeed. It gets AdamW's two state tensors.

    Every optimizer except AdamW needs one to support a ZeRO stage.
    """

    def accepts(self, zero_stage: int, offload: bool) -> bool:
        """Return whether a stage may have these settings. An optimizer without DeepSpeed ignores both."""
        is_supported = zero_stage <= self.max_zero_stage and (self.can_offload or not offload)
        return is_supported or not self.max_zero_stage


ADAMW = "adamw"

_MUON = OptimizerSpec(
    build="nextscale.jobs.common.training.optimizers.groups:build_muon",
    matrices_only=True,
    state={"exp_avg": "momentum_buffer"},
)

OPTIMIZERS = {
    ADAMW: OptimizerSpec(
        build="nextscale.jobs.common.training.optimizers.groups:build_adamw",
        matrices_only=False,
        state={"exp_avg": "exp_avg", "exp_avg_sq": "exp_avg_sq"},
        max_zero_stage=3,
        can_offload=True,
    ),
    "muon": _MUON,
    "sharded_muon": replace(
        _MUON,
        max_zero_stage=2,
        update_shard="nextscale.jobs.common.training.optimizers.sharded_muon:update_shard",
    ),
}

if TYPE_CHECKING:
    OptimizerName = str
else:
    OptimizerName = Literal[tuple(OPTIMIZERS)]
