"""This module assigns steps to Dagster's concurrency pools, which limit how many runs execute at once.

A run uses the pools of all its steps, and the limits are set in the UI. The `dagster.yaml` that nextscale
writes counts whole runs (`granularity: run`). The queue starts a run when its pools have free slots, and a
run that has ended, even by a kill, occupies none. A run that a process executes directly does not wait in the
queue.
"""

from __future__ import annotations

import dagster as dg

from nextscale.assets.job_asset import JobAsset
from nextscale.assets.namespace import UNPREFIXED, Namespace

CORES = "cores"
"""The name of the concurrency pool for runs that use all cores of a machine, such as curation and packing."""

GPU = "gpu"
"""The name of the concurrency pool for runs that use a GPU if there is one.

It covers trainings, token extraction, evaluations, and any other job that requests GPUs.
"""

_GPU_GROUPS = frozenset({"tokenizer", "diffusion", "tokens", "training", "evaluation"})


def pool_of(asset: JobAsset) -> str:
    """Return the name of the concurrency pool for an asset's step: `GPU` or `CORES`."""
    return GPU if asset.group in _GPU_GROUPS or asset.resources.gpus != 0 else CORES


def ensure_limits(instance: dg.DagsterInstance, namespace: Namespace = UNPREFIXED) -> None:
    """Set the default limit from Dagster's settings on each concurrency pool that has no limit yet.

    Dagster itself does this only when a run of the pool leaves the queue. That is too late to hold back a
    second run in the same batch.
    """
    storage = instance.event_log_storage
    if instance.get_concurrency_config().pool_config.default_pool_limit is None:
        return
    for pool in {namespace.pool(CORES), namespace.pool(GPU)} - storage.get_concurrency_keys():
        storage.initialize_concurrency_limit_to_default(pool)
