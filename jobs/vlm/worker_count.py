"""How many workers can each hold a model."""

from __future__ import annotations

from nextscale.infra.job import Resources
from nextscale.jobs.vlm.settings import TransformersModel, VlmSettings

_BYTES_PER_WEIGHT = 6
"""Float32, and the half-precision file while it is loaded."""

_WORKING_MEMORY = 3 << 29
"""Bytes that a worker needs beside the weights."""


def within_memory(resources: Resources, *models: VlmSettings | None) -> Resources:
    """The same resources, with no more workers than can each hold a local model, unless their number is set.

    This also downloads the model once, before the workers would all do so.

    Raises:
        UserError: the model is missing or unsupported.
    """
    local = next((model for model in models if isinstance(model, TransformersModel)), None)
    if local is None:
        return resources
    import ray

    from nextscale.infra.local_ray import capacity, ensure_ray
    from nextscale.jobs.vlm.transformers_model import count_weights

    each = _BYTES_PER_WEIGHT * count_weights(local.model) + _WORKING_MEMORY
    ensure_ray()
    cluster = ray.cluster_resources()
    if resources.workers or resources.gpus or (resources.gpus is None and cluster.get("GPU")):
        return resources
    workers = max(1, int(min(capacity("CPU") / local.threads, cluster.get("memory", 0) / each)))
    return resources.model_copy(update={"workers": workers})
