"""Decide the dtype in which all workers of a stage or of GRPO train the transformer."""

from __future__ import annotations

import torch

from nextscale.jobs.common.media.tensors import compute_dtype
from nextscale.jobs.common.training.checkpoints.manager import Saved
from nextscale.jobs.common.training.loss_scale import SCALE_STATE
from nextscale.jobs.common.training.process_group import World

PADDED_TO = 1024
"""The multiple that sequence lengths are padded to on GPUs.

Padding adds 2.5% more positions, and in return kernels are compiled for only a few lengths.
"""


def how_to_compute(device: torch.device) -> tuple[torch.dtype, int | None]:
    """Return a device's default dtype, and the multiple to pad batch lengths to (None: no padding)."""
    return compute_dtype(device, allow_fp16=True), PADDED_TO if device.type == "cuda" else None


def choose_training_dtype(
    world: World, resumed: Saved | None, gpu_precision: str, cpu_precision: str = "fp32"
) -> torch.dtype:
    """Return the dtype that a training computes in. All processes of `world` must call this together.

    Args:
        world: this process and its peers.
        resumed: the checkpoint from which the training resumes, if any. A training that did not compute in
            fp16 up to there does not switch to it.
        gpu_precision: the recipe's setting for GPUs, `auto` or `fp32`.
        cpu_precision: the recipe's setting for CPUs, `fp32` or `bf16`.
    """
    own, _ = how_to_compute(world.device)
    if world.device.type == "cpu" and cpu_precision == "bf16":
        own = torch.bfloat16
    elif world.device.type == "cuda" and gpu_precision == "fp32":
        own = torch.float32
    dtype = world.agree_on_dtype(own)
    if dtype == torch.float16 and resumed and SCALE_STATE not in resumed.tensors:
        world.log("the training resumes in float32, because its checkpoint was not trained in float16")
        return torch.float32
    return dtype
