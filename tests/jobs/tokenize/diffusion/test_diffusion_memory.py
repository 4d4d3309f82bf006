"""The memory of a step on fake tensors, against the same step on real ones."""

from __future__ import annotations

import pytest
import torch

from nextscale.jobs.plan.estimate.activations import diffusion_step
from nextscale.model.diffusion.decoder import DecoderConfig, DiffusionDecoder
from nextscale.model.levels import Level
from nextscale.model.memory import MemoryCounter
from nextscale.model.tokenizer import TokenizerConfig

CONFIG = DecoderConfig(features=8, cell=16, upscale=1)
TOKENIZER = TokenizerConfig(semantic_width=0, pixel_width=8)
(SCHEDULE,) = Level(schedule=[1, 8], cell=16).schedules()


@pytest.mark.chaos
@pytest.mark.parametrize("kind", ["small", "unet", "flux"])
def test_half_precision_takes_between_half_and_all_of_a_real_step_in_fp32(backbones, kind):
    decoder = DiffusionDecoder(backbones[kind], CONFIG)
    for weight in decoder.learning().values():
        weight.grad = torch.zeros_like(weight)
    with MemoryCounter("cpu") as real:
        decoder(torch.rand(1, 3, 128, 128), torch.rand(1, 8, 8, 8), [""], [0]).sum().backward()
    plain, checkpointed = (
        diffusion_step(backbones[kind], TOKENIZER, SCHEDULE, "base", True, on) for on in (False, True)
    )
    sampling = diffusion_step(backbones[kind], TOKENIZER, SCHEDULE, "base")
    assert plain.learning == sum(weight.nbytes for weight in decoder.learning().values())
    assert 0.5 < plain.image / real.peak < 1.1
    assert sampling.image <= checkpointed.image <= plain.image
