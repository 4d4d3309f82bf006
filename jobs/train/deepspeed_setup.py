"""Start DeepSpeed with an optimizer that reduces gradients during the backward pass."""

from __future__ import annotations

import logging
import os
import warnings
from collections.abc import Collection
from typing import Any
from unittest.mock import patch

import torch
from torch import nn

MOST_IN_BUCKET = 500_000_000
"""Gradients that are reduced together, unless one tensor has more: DeepSpeed's default."""
_BUCKETS = 8
"""At least so many, if no tensor is too large: the last ones are reduced after the backward pass."""


def overlapped_bucket(sizes: Collection[int]) -> int:
    """Elements of a bucket for tensors of these sizes, if it is reduced while the next one is filled.

    Every tensor fits. DeepSpeed reduces a larger one where it is, on a second stream, and frees it without
    telling the allocator: the backward pass could overwrite it before it has been read.
    """
    return max(*sizes, min(sum(sizes) // _BUCKETS, MOST_IN_BUCKET))


def initialize(model: nn.Module, optimizer: torch.optim.Optimizer, config: dict[str, Any]) -> Any:
    """DeepSpeed's engine, after `import_deepspeed`.

    For ZeRO 1 in bf16 with sums in fp32, DeepSpeed takes its `BF16_Optimizer`, which ignores `overlap_comm`.
    Its ZeRO optimizer does both, and is what it takes for the same settings with offloading.
    """
    import deepspeed
    from deepspeed.runtime.engine import ZERO_OPTIMIZATION

    class Engine(deepspeed.DeepSpeedEngine):  # type: ignore[misc]
        def _do_optimizer_sanity_check(self, basic_optimizer: Any) -> Any:
            chosen = super()._do_optimizer_sanity_check(basic_optimizer)
            return ZERO_OPTIMIZATION if self.zero_overlap_comm() else chosen

    with patch.object(deepspeed, "DeepSpeedEngine", Engine):
        return deepspeed.initialize(
            model=model, optimizer=optimizer, config=config, dist_init_required=False
        )[0]


def import_deepspeed(device: torch.device) -> Any:
    """Import DeepSpeed for a device, without the compilation it starts on CPUs."""
    if device.type == "cpu":
        os.environ["DS_ACCELERATOR"] = "cpu"  # or it would move the weights to any GPU it finds
    os.environ.setdefault("LOCAL_RANK", "0")  # Ray Train sets it; a run without workers is its own rank 0
    logging.getLogger("DeepSpeed").setLevel(logging.ERROR)
    warnings.filterwarnings("ignore", category=FutureWarning, module="torch.distributed.c10d_logger")
    import deepspeed

    # On CPUs DeepSpeed would compile a shared-memory all-reduce (`deepspeed_shm_comm`, 40 s) that gloo
    # does not need. It checks this table first; an empty one also avoids probing every other operator.
    deepspeed.ops.__compatible_ops__ = {}
    return deepspeed
