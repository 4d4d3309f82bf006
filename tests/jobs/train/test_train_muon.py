from __future__ import annotations

import copy

import pytest
import torch
from torch import nn

from nextscale.jobs.train.muon import Muon, orthogonal


@pytest.mark.parametrize("shape", [(6, 6), (12, 5), (5, 12)])
def test_an_update_has_nearly_equal_singular_values(shape: tuple[int, int]) -> None:
    torch.manual_seed(0)
    matrix = torch.randn(shape) @ torch.diag(torch.logspace(0, -2, shape[1]))
    values = torch.linalg.svdvals(orthogonal(matrix))
    assert 0.5 < values.min() < values.max() < 1.3
    assert torch.linalg.svdvals(matrix).max() > 10 * torch.linalg.svdvals(matrix).min()


@pytest.mark.parametrize("shape", [(64, 64), (176, 64), (64, 176)])
def test_bf16_keeps_singular_values_bounded_for_a_gradient_of_low_rank(shape: tuple[int, int]) -> None:
    torch.manual_seed(0)
    matrix = torch.randn(shape[0], 2) @ torch.randn(2, shape[1]) + 1e-3 * torch.randn(shape)
    update = orthogonal(matrix, torch.bfloat16)
    assert update.dtype == torch.bfloat16
    assert 0.6 < torch.linalg.svdvals(update.float())[1] <= torch.linalg.svdvals(update.float())[0] < 1.3


def test_it_is_torchs_own_but_for_rounding() -> None:
    torch.manual_seed(0)
    mine = nn.Linear(24, 40, bias=False)
    theirs = copy.deepcopy(mine)
    start = mine.weight.detach().clone()
    optimizers = [
        Muon(mine.parameters(), 0.02, 0.1, 0.95),
        torch.optim.Muon(theirs.parameters(), 0.02, 0.1, 0.95, adjust_lr_fn="match_rms_adamw"),
    ]
    for step in range(8):
        inputs = torch.randn(32, 24)
        for layer, optimizer in zip((mine, theirs), optimizers, strict=True):
            optimizer.zero_grad()
            (layer(inputs) - step).square().mean().backward()
            optimizer.step()
    moved = (mine.weight - start).norm()
    assert (mine.weight - theirs.weight).norm() < 0.02 * moved
