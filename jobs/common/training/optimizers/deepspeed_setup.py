"""Start DeepSpeed with an optimizer that reduces gradients during the backward pass."""

from __future__ import annotations

import logging
import os
import warnings
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Any

import torch
from torch import nn

MOST_IN_BUCKET = 500_000_000
"""The maximum number of gradient elements in one reduction bucket, unless a single tensor is larger.

This is DeepSpeed's default.
"""
MOST_IN_LONE_BUCKET = 2**24
"""The maximum bucket size for one fp16 process under ZeRO 1, for which a bucket only takes memory."""
_NO_COMPILER = "TORCHDYNAMO_DISABLE"
_BUCKETS = 8
"""The minimum number of reduction buckets, unless a tensor is too large for that.

The last buckets are reduced after the backward pass, without overlap, so they should be small.
"""


def overlapped_bucket(sizes: Collection[int]) -> int:
    """Return the bucket size, in elements, for reducing gradients while the backward pass is running.

    `sizes` holds the number of elements of each parameter. The bucket is large enough for every one of them.
    DeepSpeed reduces a tensor that exceeds the bucket in place on a second stream, and frees it without
    informing the allocator. The backward pass could then overwrite the tensor before it has been read.
    """
    return max(*sizes, min(sum(sizes) // _BUCKETS, MOST_IN_BUCKET))


def initialize(model: nn.Module, optimizer: torch.optim.Optimizer, config: dict[str, Any]) -> Any:
    """Create and return the DeepSpeed engine. Call `import_deepspeed` first.

    For ZeRO 1 in bf16 with fp32 gradient accumulation, DeepSpeed would choose its `BF16_Optimizer`, which
    ignores `overlap_comm`. This function makes it choose its ZeRO optimizer, which supports both. DeepSpeed
    makes the same choice itself for these settings when offloading is on.
    """
    import deepspeed
    from deepspeed.runtime.engine import ZERO_OPTIMIZATION

    # DeepSpeed 0.19 has no setting for this choice, and `deepspeed.initialize` accepts no subclass.
    class Engine(deepspeed.DeepSpeedEngine):  # type: ignore[misc]
        def _do_optimizer_sanity_check(self, basic_optimizer: Any) -> Any:
            chosen = super()._do_optimizer_sanity_check(basic_optimizer)
            return ZERO_OPTIMIZATION if self.zero_overlap_comm() else chosen

    backend = deepspeed.get_accelerator().communication_backend_name()
    deepspeed.init_distributed(backend, dist_init_required=False)
    # DeepSpeed imports its own Muon here, which is never used. Its decorators would load torch's compiler.
    with _disable_compiler():
        return Engine(None, model, optimizer, config=config, config_class=deepspeed.DeepSpeedConfig(config))


@contextmanager
def _disable_compiler() -> Iterator[None]:
    """Make `torch.compile` return the functions that it is given within the block."""
    before = os.environ.get(_NO_COMPILER)
    os.environ[_NO_COMPILER] = "1"
    try:
        yield
    finally:
        if before is None:
            del os.environ[_NO_COMPILER]
        else:
            os.environ[_NO_COMPILER] = before


def import_deepspeed(device: torch.device) -> Any:
    """Import and return DeepSpeed, set up for a device and without the compilation that it starts on CPUs."""
    if device.type == "cpu":
        os.environ["DS_ACCELERATOR"] = "cpu"  # otherwise DeepSpeed moves the weights to any GPU it finds
    if device.type == "cuda":
        # DeepSpeed takes LOCAL_RANK as the index of its GPU. Ray sorts a node's GPUs by their names, with 10
        # before 2, so a worker's local rank and the index of its GPU can differ.
        os.environ["LOCAL_RANK"] = str(device.index or 0)
    # Ray Train sets LOCAL_RANK. A run without Ray workers is rank 0.
    os.environ.setdefault("LOCAL_RANK", "0")
    # `mpirun` started the command and not this worker, and DeepSpeed refuses two different ranks.
    os.environ.pop("OMPI_COMM_WORLD_LOCAL_RANK", None)
    logging.getLogger("DeepSpeed").setLevel(logging.ERROR)
    warnings.filterwarnings("ignore", category=FutureWarning, module="torch.distributed.c10d_logger")
    import deepspeed

    # On CPUs DeepSpeed would compile a shared-memory all-reduce (`deepspeed_shm_comm`, 40 s) that gloo
    # does not need. It checks this table first; an empty one also avoids probing every other operator.
    deepspeed.ops.__compatible_ops__ = {}
    return deepspeed
