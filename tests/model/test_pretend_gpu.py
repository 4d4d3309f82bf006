"""The pretend GPU refuses, waits and counts as CUDA does. Other tests rely on that."""

import copy

import numpy as np
import pytest
import torch
from tests.model.pretend_gpu import CUDA, pretend_gpu
from torch import nn
from torch.utils.checkpoint import CheckpointError, checkpoint


@pytest.fixture
def gpu():
    with pretend_gpu() as found:
        yield found


def test_results_are_on_the_device_of_their_inputs(gpu):
    x, on_cpu = torch.arange(4.0, device="cuda"), torch.ones(4)
    on_gpu = [x, x[1:], x * torch.tensor(2.0), x.new_zeros(2), x.new_tensor([1]), copy.deepcopy(x)]
    on_gpu += [on_cpu.to(x), on_cpu.cuda(), torch.zeros_like(on_cpu, device=CUDA), x[[0, 1]], x.half()]
    assert {(one.device, one.is_cuda, one.is_cpu) for one in on_gpu} == {(CUDA, True, False)}
    assert {one.device.type for one in (on_cpu, on_cpu + 1, x.cpu(), x.to(on_cpu))} == {"cpu"}
    assert (x * 2).cpu().numpy().tolist() == [0, 2, 4, 6]


@pytest.mark.parametrize(
    "call",
    [
        lambda x: x + torch.ones(4),
        lambda x: torch.cat([torch.ones(4), x]),
        lambda x: torch.ones(4)[x.long()],
        lambda x: nn.Linear(4, 4)(x),
        lambda x: torch.rand(2, device="cuda", generator=torch.Generator()),
        lambda x: x.numpy(),
        np.asarray,
    ],
)
@pytest.mark.parametrize("mode", [torch.enable_grad, torch.inference_mode])
def test_mixed_devices_are_refused(gpu, call, mode):
    with mode(), pytest.raises((RuntimeError, TypeError), match=r"same device|generator|to numpy"):
        call(torch.arange(4.0, device="cuda"))


@pytest.mark.parametrize(
    ("call", "waits"),
    [
        (lambda x: x[0].item(), 1),
        (lambda x: bool(x.any()), 1),
        (lambda x: x.tolist(), 1),
        (lambda x: x.cpu(), 1),
        (lambda x: x[x > 1], 1),
        (lambda x: x[[0, 1]], 1),
        (lambda x: x.nonzero(), 1),
        (lambda x: torch.where(x > 1), 1),
        (lambda x: x.unique(), 1),
        (lambda x: x.bincount(), 1),
        (lambda x: x.repeat_interleave(x), 1),
        (lambda x: x.__setitem__(x.clone(), torch.tensor(0)), 1),
        (lambda x: torch.ones(4).to("cuda"), 1),
        (lambda x: torch.tensor([1, 2], device="cuda"), 1),
        (lambda x: torch.cuda.synchronize(), 1),
        (lambda x: x[x], 0),
        (lambda x: x.__setitem__(x > 1, 0), 0),
        (lambda x: torch.where(x > 1, x, 0).sum(), 0),
        (lambda x: x.repeat_interleave(x, output_size=6), 0),
        (lambda x: torch.ones(4).to("cuda", non_blocking=True), 0),
        (lambda x: torch.ones(4).nonzero().tolist(), 0),
    ],
)
@pytest.mark.parametrize("mode", [torch.enable_grad, torch.inference_mode])
def test_waits_are_counted_at_the_line_that_causes_them(gpu, call, waits, mode):
    with mode():
        call(torch.arange(4, device="cuda"))
    assert gpu.waits == ({f"test_pretend_gpu.py:{call.__code__.co_firstlineno}": 1} if waits else {})


@pytest.mark.parametrize("mode", [torch.enable_grad, torch.inference_mode])
def test_only_operators_that_launch_a_kernel_are_counted(gpu, mode):
    with mode():
        x = torch.empty(2, 2, device="cuda").fill_(1)
        (x.T.float() @ x).reshape(4)[1:].add(torch.tensor(1.0).neg())
    assert gpu.operators == {"fill_.Scalar": 1, "mm.default": 1, "add.Tensor": 1}
    assert gpu.cpu_operators == {"neg.default": 1}


def train(device):
    torch.manual_seed(0)
    model, x = nn.Sequential(nn.Embedding(4, 8), nn.LayerNorm(8), nn.Linear(8, 2)), torch.arange(4)
    optimizer = torch.optim.AdamW(model.to(device).parameters(), fused=True)
    for _ in range(2):
        model(x.to(device, non_blocking=True))[1:].square().mean().backward()
        nn.utils.clip_grad_norm_(model.parameters(), 0.1)
        optimizer.step()
    return model


def test_a_training_gives_the_weights_of_the_cpu_and_waits_only_for_their_upload():
    expected = train("cpu")
    with pretend_gpu() as gpu:
        model = train("cuda")
        assert all(weight.grad.is_cuda for weight in model.parameters())
        assert gpu.waits.total() == len(list(model.parameters()))
    torch.testing.assert_close(model.state_dict(), expected.state_dict())


def test_backward_passes_are_checked_too(gpu):
    x = torch.ones(4, device="cuda", requires_grad=True)
    x[x > 0].sum().backward()
    assert gpu.waits.total() == 2
    x.register_hook(lambda grad: grad * torch.ones(4))
    with pytest.raises(RuntimeError, match="same device"):
        x.sum().backward()


@pytest.mark.parametrize(("autocast", "other"), [("cuda", "cpu"), ("cpu", "cuda")])
def test_autocast_applies_only_to_its_own_device(gpu, autocast, other):
    with torch.autocast(autocast, torch.bfloat16):
        own, others = (torch.eye(2, device=one) @ torch.eye(2, device=one) for one in (autocast, other))
        assert (own.dtype, others.dtype) == (torch.bfloat16, torch.float32)
        assert (own.softmax(0).dtype == torch.float32) == (autocast == "cuda")


def test_memory_stays_reserved_until_the_cache_is_emptied_and_can_run_out(gpu):
    gpu.memory = 1000
    kept = torch.zeros(100, device="cuda")[:1]
    torch.zeros(100, device="cuda")
    assert (torch.cuda.memory_allocated(), torch.cuda.memory_reserved()) == (400, 800)
    torch.cuda.empty_cache()
    assert torch.cuda.memory_reserved() == 400
    with pytest.raises(torch.OutOfMemoryError):
        kept.repeat(200)


def test_gradient_checkpointing_works_and_notices_a_changed_device(gpu):
    x = torch.arange(4.0, device="cuda").requires_grad_()
    checkpoint(torch.square, x, use_reentrant=False).sum().backward()
    assert x.grad.tolist() == [0, 2, 4, 6]
    devices = iter(["cuda", "cpu"])
    with pytest.raises(CheckpointError, match="different metadata"):
        checkpoint(lambda y: y.to(next(devices)).square(), x, use_reentrant=False).sum().backward()
