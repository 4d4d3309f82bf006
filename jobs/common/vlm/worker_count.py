"""Limit the number of CPU workers to how many copies of a local VLM fit in memory."""

from __future__ import annotations

import math

from nextscale.infra.job import Resources
from nextscale.jobs.common.vlm.settings import TransformersModel, VlmSettings

_BYTES_PER_WEIGHT = 6
"""The peak bytes per parameter: 4 for float32, and 2 for the half-precision file while it is being loaded."""

_WORKING_MEMORY = 3 << 29
"""The memory that a worker needs in addition to the weights, in bytes."""


def count_worker_bytes(*models: VlmSettings) -> int:
    """Return the memory that a CPU worker needs for the first local VLM, or 0 if no model is local."""
    local = next((model for model in models if isinstance(model, TransformersModel)), None)
    if local is None:
        return 0
    from nextscale.jobs.common.vlm.transformers_model import count_weights

    return _BYTES_PER_WEIGHT * count_weights(local.model) + _WORKING_MEMORY


def limit_workers_to_memory(
    resources: Resources, *models: VlmSettings | None, records: int | None = None
) -> Resources:
    """Return the resources with as many CPU workers as the cores and memory allow for a local VLM.

    The resources are unchanged if no model is local, the number of workers is already set, or GPUs are used.
    This function also downloads the model once, so that the workers do not all download it.

    Args:
        records: the number of records that are sent to the VLM, if it is known. No more copies of the model
            are loaded than there are batches of records, because each copy takes gigabytes.

    Raises:
        UserError: the model is missing or unsupported.
    """
    local = next((model for model in models if isinstance(model, TransformersModel)), None)
    if local is None:
        return resources
    import ray

    from nextscale.infra.launching.local_ray import capacity, ensure_ray

    each = count_worker_bytes(local)
    ensure_ray()
    cluster = ray.cluster_resources()
    if resources.workers or resources.gpus or (resources.gpus is None and cluster.get("GPU")):
        return resources
    workers = max(1, int(min(capacity("CPU") / local.threads, cluster.get("memory", 0) / each)))
    # With several drops, the limit is for all of them together.
    if records and not resources.stage:
        workers = min(workers, math.ceil(records / local.choose_batch()))
    return resources.model_copy(update={"workers": workers})
