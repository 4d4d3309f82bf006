"""Compute the gradients of several batches at once on a CPU, with one thread for each batch.

A small model's operations take about a millisecond. If threads share each operation, they wait for one
another and for Python a thousand times in a step. With a batch each, they meet only at the end of the step.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import torch
from torch import Tensor, nn

from nextscale.jobs.common.media.tensors import computing_on


class BatchThreads:
    """A pool of threads that run forward and backward passes through one model. It ends with this object."""

    def __init__(self, threads: int) -> None:
        self._pool = ThreadPoolExecutor(threads, "batch", torch.set_num_threads, (1,))

    def accumulate_gradients(
        self,
        forward: Callable[[Any], Any],
        batches: Sequence[Any],
        parameters: Sequence[nn.Parameter],
        total_weight: float,
    ) -> list[Any]:
        """Add the gradient of each batch's `loss_sum / total_weight` to the parameters. Return the reports.

        The gradients are summed in the order of the batches, so the result does not depend on the timing.
        """

        def differentiate(batch: Any) -> tuple[Any, Sequence[Tensor | None]]:
            report = forward(batch)
            return report, torch.autograd.grad(report.loss_sum / total_weight, parameters, allow_unused=True)

        reports = []
        with computing_on(1):
            for report, gradients in self._pool.map(differentiate, batches):
                reports.append(report)
                for parameter, gradient in zip(parameters, gradients, strict=True):
                    if gradient is None:
                        continue
                    if parameter.grad is None:
                        # Autograd may return views and shared tensors, which clipping must not change twice.
                        parameter.grad = gradient.clone(memory_format=torch.contiguous_format)
                    else:
                        parameter.grad += gradient
        return reports
