"""Decide the dtype in which the transformer trains, and define the dynamic loss scaling of fp16.

Small gradients would round to zero in fp16, so the loss is multiplied by a scale before the backward pass. If
a gradient overflows, the update is skipped and the scale is halved. After `GROWTH_INTERVAL` steps without an
overflow, the scale doubles. `LossScale` does this work, and DeepSpeed does it with the same settings.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from nextscale.jobs.common.media.tensors import compute_dtype
from nextscale.jobs.common.training.checkpoints.reading import Saved
from nextscale.jobs.common.training.process_group import World
from nextscale.jobs.common.training.reporting.publish import Row
from nextscale.jobs.common.training.reporting.run_files import OVERFLOW_METRIC, SCALE_METRIC

PADDED_TO = 1024
"""The multiple that sequence lengths are padded to on GPUs.

Padding adds 2.5% more positions, and in return kernels are compiled for only a few lengths.
"""

INITIAL_SCALE = 2.0**12
"""The first loss scale. With the usual 2 ** 16, a short training would lose its first steps to overflows."""

GROWTH_INTERVAL = 200
"""The number of consecutive steps without an overflow after which the loss scale doubles."""

MIN_SCALE = 1.0
"""The loss scale at which an overflow stops the training. A lower scale would lose most gradients."""

MAX_FORWARD_OVERFLOWS, FORWARD_WINDOW = 3, 100
"""The number of non-finite losses, within so many steps, that stop the training. No scale avoids them."""

SCALE_STATE = "loss_scale/state"
"""The name of a checkpoint's `LossScale`. Only a training in fp16 stores it."""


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


class LossScale(NamedTuple):
    """The state of dynamic loss scaling."""

    scale: float
    good_steps: int
    """The number of steps without an overflow that count towards the next doubling."""

    def advance(self, has_overflowed: bool) -> LossScale:
        """Return the state after one more step."""
        if has_overflowed:
            return LossScale(self.scale / 2, 0)
        good_steps = (self.good_steps + 1) % GROWTH_INTERVAL
        return LossScale(self.scale if good_steps else 2 * self.scale, good_steps)

    def to_tensor(self) -> Tensor:
        """Return the state as the fp32 tensor [2] that a checkpoint stores."""
        return torch.tensor(self, dtype=torch.float32)


def read_loss_scale(tensors: Mapping[str, Tensor]) -> LossScale | None:
    """Return the loss scale among a checkpoint's tensors, or None if its training did not compute in fp16."""
    if SCALE_STATE not in tensors:
        return None
    scale, good_steps = tensors[SCALE_STATE].tolist()
    return LossScale(scale, int(good_steps))


def describe_overflows(rows: Sequence[Row], steps: int) -> str | None:
    """Describe the symptom if a training of `steps` steps cannot go on in fp16, or else return None.

    `rows` holds the metrics of the steps so far, without their non-finite values. The last step overflowed.
    """
    if "loss" in rows[-1] and rows[-1][SCALE_METRIC] <= MIN_SCALE:
        return f"the gradient overflows float16 even at a loss scale of {rows[-1][SCALE_METRIC]:g}"
    # At the last step one non-finite loss is enough, since no later step can show that the weights work.
    is_last = len(rows) == steps
    count = sum("loss" not in row for row in rows[-FORWARD_WINDOW:])
    if "loss" not in rows[-1] and (is_last or count >= MAX_FORWARD_OVERFLOWS):
        return "the model's activations overflow float16"
    if is_last and (lost := sum(OVERFLOW_METRIC in row for row in rows)) > steps / 2:
        return f"the gradient overflowed float16 in {lost} of {steps} steps"
    return None
