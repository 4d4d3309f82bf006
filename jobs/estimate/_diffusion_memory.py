"""Bytes of the diffusion decoder's tensors at their peak. Its backbones vary, so a step runs on fake tensors.

Shapes: 1 image, H W pixels, F features and h w cells of its codes, L channels and y x cells of its latents.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache

import torch
from torch import Tensor, nn
from torch._subclasses import FakeTensorMode

from nextscale.jobs.diffusion.decoder import DecoderConfig, outline
from nextscale.jobs.diffusion.settings import BackboneSettings
from nextscale.model._memory import MemoryCounter, without_values
from nextscale.model.scales import ScaleSchedule


@dataclass(frozen=True)
class Traced:
    """Bytes on a GPU."""

    weights: int
    learning: int
    """Of those that change."""
    image: int
    """Of the activations for one."""


@cache
def diffusion_step(
    backbone: BackboneSettings,
    config: DecoderConfig,
    schedule: ScaleSchedule,
    learns: bool,
    checkpointing: bool,
) -> Traced:
    """A step of training, or else of sampling. Of published backbones, only the configurations are read."""
    decoder = outline(backbone, config, "cuda")
    learning = sum(weight.nbytes for weight in decoder.learning().values())
    if checkpointing:
        decoder.backbone.network.enable_gradient_checkpointing()
    # A backward pass needs a real device, so a CPU stands in; its autocast would leave norms in bf16.
    for part in decoder.modules():
        if isinstance(part, nn.GroupNorm | nn.LayerNorm):
            part.register_forward_pre_hook(_in_fp32)
    with (
        FakeTensorMode(allow_non_fake_inputs=True),
        MemoryCounter("cpu") as memory,
        torch.set_grad_enabled(learns),
    ):
        without_values(decoder, "cpu")
        weights = memory.now
        for weight in decoder.learning().values():
            weight.grad = torch.empty_like(weight)
        before = memory.now
        image_13HW = torch.empty(1, 3, config.upscale * schedule.height, config.upscale * schedule.width)
        latents_1Lyx = decoder.backbone.autoencoder.encode(image_13HW)
        with torch.autocast("cpu", torch.bfloat16):
            features_1Fhw = torch.empty(1, config.features, *schedule.grids[-1])
            condition = decoder.condition(features_1Fhw, latents_1Lyx.shape[2:])
            text = decoder.backbone.read([""])
            output_1Lyx = decoder.backbone.predict(latents_1Lyx, torch.ones(1), condition, text)
        if learns:
            torch.autograd.backward(output_1Lyx.float().square().mean())
    return Traced(weights, learning, memory.peak - before)


def _in_fp32(_norm: nn.Module, inputs: tuple[Tensor]) -> Tensor:
    return inputs[0].float()
