"""CUDA graphs for `pretend_gpu.py`: a capture records ATen operators, and a replay repeats them.

As on a GPU, a replay runs no Python. It reads and writes the tensors of the capture, with the numbers of the
capture, and a capture fails if it waits for the GPU or copies from the CPU.
"""

from __future__ import annotations

import torch
from tests.model.cuda_rules import compute_on_cpu, find_tensors
from torch.utils._python_dispatch import _disable_current_modes


class PretendGraph:
    def __init__(self, gpu):
        self._gpu, self._calls = gpu, []

    def pool(self):
        return None

    def capture_begin(self, _pool=None, capture_error_mode="global"):
        self._gpu.capture = self

    def capture_end(self):
        self._gpu.capture = None

    def record(self, operation, args, kwargs, result):
        if any(one.ndim and not self._gpu.holds(one) for one in find_tensors((args, kwargs))):
            raise AssertionError(f"{operation}: a graph would read this CPU memory again at every replay")
        self._calls.append((operation, args, kwargs, result))

    def replay(self):
        """Repeat the operators. They count as one, because the CPU launches the graph once."""
        self._gpu.operators["graph"] += 1
        if self._gpu.watch:
            self._gpu.watch(1, 0)
        with torch._C.DisableTorchFunction(), _disable_current_modes(), torch.inference_mode():
            for operation, args, kwargs, result in self._calls:
                again = compute_on_cpu(operation, args, kwargs)
                for old, new in zip(find_tensors(result), find_tensors(again), strict=True):
                    if old is not new and "empty" not in operation.__name__:
                        old.copy_(new)
