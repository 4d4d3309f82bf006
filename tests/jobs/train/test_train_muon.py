from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import torch
from tests.model.pretend_gpu import pretend_gpu
from torch import nn

from nextscale.jobs.common.training.optimizers.muon import Muon, orthogonal
from nextscale.jobs.common.training.optimizers.sharded_muon import update_shard
from nextscale.jobs.common.training.process_group import ALONE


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


def test_fp16_is_closer_to_fp32_than_bf16_is() -> None:
    matrix = 1e-6 * torch.randn(96, 256, generator=torch.Generator().manual_seed(0))
    half, brain = (
        (orthogonal(matrix, one) - orthogonal(matrix)).norm() for one in (torch.float16, torch.bfloat16)
    )
    assert 0 < half < brain / 3


def step_on(device: str, sharded: bool, layers: int) -> tuple[torch.Tensor, int]:
    """Update three matrices for each layer. A shard ends in the middle of the last matrix."""
    generator, shapes = torch.Generator().manual_seed(0), [(8, 8), (20, 8), (8, 20)] * layers
    with pretend_gpu() as gpu:
        weights = [nn.Parameter(torch.randn(shape, generator=generator).to(device)) for shape in shapes]
        for weight in weights:
            weight.grad = torch.randn(weight.shape, generator=generator).to(device)
        step = Muon(weights, lr=0.1, weight_decay=0.1, stacked=device == "cuda").step
        if sharded:
            step, weights = shard(weights)
        step()
        gpu.operators.clear()
        step()
        return torch.cat([one.detach().flatten() for one in weights]).cpu(), gpu.operators.total()


def shard(weights: list[nn.Parameter]) -> tuple[Callable[[], None], list[nn.Parameter]]:
    """Lay out the matrices as ZeRO does in the first of two processes, and return its step and its shard."""
    gradients = torch.cat([one.grad.flatten() for one in weights])
    size, start = len(gradients) - 50, 0
    flat = nn.Parameter(torch.cat([one.detach().flatten() for one in weights])[:size].clone())
    flat.grad, rest = gradients[:size].clone(), nn.functional.pad(gradients[size:], (0, size - 50))
    for weight in weights:
        own = min(weight.numel(), size - start)
        addresses = {"hp_fragment_address": start, "lp_fragment_address": 0}
        weight._hp_mapping = SimpleNamespace(
            **{k: SimpleNamespace(start=v, numel=own) for k, v in addresses.items()}
        )
        start += own
    group = {"params": [flat], "matrices": weights, "lr": 0.1, "weight_decay": 0.1}
    state = {flat: {name: torch.zeros_like(flat) for name in ("exp_avg", "exp_avg_sq")}}

    def step() -> None:
        with patch(
            "torch.distributed.all_gather", lambda parts, own: torch._foreach_copy_(parts, [own, rest])
        ):
            update_shard(group, state, replace(ALONE, size=2), torch.float32)

    return step, [flat]


@pytest.mark.parametrize("sharded", [False, True])
def test_a_gpu_stacks_equal_shapes_within_a_limit_and_gets_the_cpus_update(
    sharded: bool, monkeypatch
) -> None:
    expected, _ = step_on("cpu", sharded, layers=4)
    found, operators = step_on("cuda", sharded, layers=4)
    torch.testing.assert_close(found, expected)
    assert operators == step_on("cuda", sharded, layers=8)[1] <= 250
    monkeypatch.setattr("nextscale.jobs.common.training.optimizers.muon.MAX_STACKED", 160)
    found, more = step_on("cuda", sharded, layers=4)
    torch.testing.assert_close(found, expected)
    assert more > 2 * operators
