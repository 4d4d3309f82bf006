"""Replay repeated work on a GPU as CUDA graphs, so that Python launches one graph instead of many kernels.

Capturing a graph takes about as long as running the work without one, and needs no compiler. Work is
therefore captured as soon as it occurs a second time.
"""

from __future__ import annotations

import warnings
from collections import OrderedDict
from collections.abc import Callable, Hashable, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor

Step = Callable[..., Sequence[Tensor]]
"""A function from tensors to tensors whose kernels depend only on the shapes of its arguments.

It must not wait for the GPU or copy from the CPU. Any other tensor that it reads or writes must stay at its
address for as long as its graph exists. Running it twice must have the same effect as running it once.
"""

MAX_GRAPHS = 256
"""The number of steps that are remembered. The least recently used step is forgotten first."""


class _Graph(NamedTuple):
    graph: torch.cuda.CUDAGraph
    inputs: Sequence[Tensor]
    outputs: Sequence[Tensor]


class Graphs:
    """The CUDA graphs of some steps, which never run concurrently and so share their temporary memory."""

    def __init__(self) -> None:
        self._graphs: OrderedDict[Hashable, _Graph | None] = OrderedDict()
        self._can_capture = True
        self._stream: torch.cuda.Stream | None = None

    def run(self, name: Hashable, step: Step, *inputs: Tensor) -> Sequence[Tensor]:
        """Return `step(*inputs)`, from a graph if the inputs are on a GPU and the step has run before.

        `name` must identify everything that `step` depends on, apart from the inputs.
        """
        if not (inputs[0].is_cuda and self._can_capture):
            return step(*inputs)
        key = name, *((one.shape, one.dtype) for one in inputs)
        if key not in self._graphs:  # The first run also compiles, tunes and loads the step's kernels.
            outputs, self._graphs[key] = step(*inputs), None
            if len(self._graphs) > MAX_GRAPHS:
                self._graphs.popitem(last=False)
            return outputs
        self._graphs.move_to_end(key)
        if found := self._graphs[key]:
            for static, new in zip(found.inputs, inputs, strict=True):
                static.copy_(new)
        else:
            try:
                found = self._graphs[key] = self._capture(step, [one.clone() for one in inputs])
            except torch.OutOfMemoryError:
                raise
            except RuntimeError as error:
                self._can_capture, reason = False, str(error).partition("\n")[0]
                warnings.warn(f"running without CUDA graphs, which is slower: {reason}", stacklevel=2)
                return step(*inputs)
        found.graph.replay()
        # The next replay of any of the graphs may overwrite the outputs.
        return [one.clone() for one in found.outputs]

    def _capture(self, step: Step, inputs: Sequence[Tensor]) -> _Graph:
        # `torch.cuda.graph` would also wait for the GPU and empty the allocator's cache, at every capture.
        cuda: Any = torch.cuda  # Its streams and graphs lack type annotations.
        self._stream = self._stream or cuda.Stream(inputs[0].device)
        graph, pool = cuda.CUDAGraph(), next((one.graph.pool() for one in self._graphs.values() if one), None)
        # cuBLAS then allocates its workspace from the graphs' own memory, which nothing else can take away.
        torch._C._cuda_clearCublasWorkspaces()
        with cuda.stream(self._stream):
            # Other threads, such as a data loader, may use the GPU meanwhile.
            graph.capture_begin(pool, capture_error_mode="thread_local")
            try:
                outputs = step(*inputs)
            finally:
                graph.capture_end()
        return _Graph(graph, inputs, outputs)
