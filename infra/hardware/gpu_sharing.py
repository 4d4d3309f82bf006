"""Choose how many inference workers share one GPU.

A small network leaves a large GPU mostly idle, because its worker spends the time in Python: it decodes
images, launches kernels and chooses tokens. Several workers on one GPU fill those gaps.
"""

from __future__ import annotations

SMALL_CARD_BYTES = 14 * 2**30
"""The memory that default batch sizes are made for: a little less than CUDA offers of a 16 GB card."""

MAX_WORKERS_PER_GPU = 4
_CORES_PER_WORKER = 3
"""One core runs the network, and the others decode images."""
_CUDA_HOST_BYTES = 2 * 2**30
"""The host memory that CUDA's libraries add to a worker."""


def count_workers_per_gpu(card_bytes: float, cores: float, host_bytes: float, worker_bytes: int) -> int:
    """Return the number of workers for one GPU, each of which gets a small card's memory beside its model.

    Args:
        card_bytes: the memory of the GPU.
        cores: the machine's cores for each of its GPUs.
        host_bytes: the machine's memory for each of its GPUs.
        worker_bytes: the memory that a worker needs with its model in fp32.
    """
    fitting = min(
        card_bytes / (SMALL_CARD_BYTES + worker_bytes),
        cores / _CORES_PER_WORKER,
        host_bytes / (_CUDA_HOST_BYTES + worker_bytes),
    )
    # With a power of two, the fractions are exact, and more stages can take over each other's workers.
    return min(MAX_WORKERS_PER_GPU, 1 << (max(1, int(fitting)).bit_length() - 1))
