"""Remembering shapes changes no count."""

import pytest
import torch
from torch import nn
from torch.utils.flop_counter import FlopCounterMode

from nextscale.jobs.plan.estimate.networks import counted


@pytest.mark.parametrize("frozen", [0, 2])
def test_layers_that_repeat_or_nearly_do_have_the_flops_of_a_real_pass(frozen):
    def build():
        network = nn.Sequential(*(nn.Conv2d(4, 4, 3, stride, 1) for stride in (1, 1, 1, 1, 2, 1, 2)))
        network[:frozen].requires_grad_(False)
        images_BCHW = torch.ones(2, 4, 8, 8)
        return network, lambda: network(images_BCHW).sum()

    with FlopCounterMode(display=False) as real:
        build()[1]().backward()
    assert counted(build).flops == real.get_total_flops() > 0
