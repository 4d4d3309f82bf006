"""Keep a Ray worker off the GPUs that Ray has not given it.

Ray sets CUDA_VISIBLE_DEVICES only for a worker that reserves a GPU. Any other worker sees all GPUs that were
visible when Ray started, including those that other workers have reserved. This module does not import Ray.
"""

from __future__ import annotations

import os
import sys

NO_VISIBLE_GPUS = {"CUDA_VISIBLE_DEVICES": ""}
"""The environment variables that hide all GPUs from a process that has not initialised CUDA yet."""


def is_worker_without_gpu() -> bool:
    """Return whether this process is a Ray task or actor to which Ray has given no GPU."""
    ray = sys.modules.get("ray")
    if ray is None or not ray.is_initialized():
        return False
    return ray.get_runtime_context().worker.mode == ray.WORKER_MODE and not ray.get_gpu_ids()


def read_reserved_fraction() -> float:
    """Return the fraction of a GPU that Ray has given this worker, or 1 unless it shares a GPU."""
    ray = sys.modules.get("ray")
    if ray is None or not ray.is_initialized() or ray.get_runtime_context().worker.mode != ray.WORKER_MODE:
        return 1.0
    return float(min(1.0, ray.get_runtime_context().get_assigned_resources().get("GPU", 1.0)))


def hide_unreserved_gpus() -> None:
    """Hide all GPUs from this process and its children, if it is a Ray actor that has reserved no GPU.

    This also restrains code that looks for a GPU by itself, such as a plug-in. The process of a Ray task is
    left as it is, because it may later run a task that has a GPU, and CUDA reads the variable only once.
    """
    if is_worker_without_gpu() and sys.modules["ray"].get_runtime_context().get_actor_id():
        os.environ.update(NO_VISIBLE_GPUS)
