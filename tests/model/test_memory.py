"""The counter of bytes."""

import torch
from torch import nn
from torch._subclasses import FakeTensorMode

from nextscale.model.memory import GIB, MemoryCounter
from nextscale.model.meta_init import allocate


def test_views_count_once_and_freed_tensors_only_in_the_peak():
    with MemoryCounter("cpu") as memory:
        kept = torch.zeros(1000)
        view = kept[:10]
        torch.zeros(500, dtype=torch.float64)
        del kept
        assert (memory.now, memory.peak) == (4000, 8000)
        del view
    assert memory.now == 0


def test_a_large_module_on_a_fake_gpu_takes_no_memory():
    with torch.device("meta"):
        layers = nn.Sequential(*(nn.Linear(2**17, 2**17, bias=False) for _ in range(2)))
    layers[1].weight = layers[0].weight
    with FakeTensorMode(allow_non_fake_inputs=True), MemoryCounter("cuda") as memory:
        allocate(layers, "cuda", torch.bfloat16)
        torch.empty(GIB, device="cpu")
    assert memory.now == memory.peak == 32 * GIB
