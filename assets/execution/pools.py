"""This module assigns steps to Dagster's concurrency pools, which limit how many runs execute at once.

A run uses the pools of all its steps, and the limits are set in the UI. The `dagster.yaml` that nextscale
writes counts whole runs (`granularity: run`). The queue starts a run when its pools have free slots, and a
run that has ended, even by a kill, occupies none. A run that a process executes directly does not wait in the
queue.
"""

from __future__ import annotations

import dagster as dg

from nextscale.assets.execution.run_slots import MAX_RUNS, read_max_runs, uses_cluster
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.namespace import UNPREFIXED, Namespace
from nextscale.infra.hardware.machines import read_memory_gib

CORES = "cores"
"""The name of the concurrency pool for runs that use all cores of a machine, such as curation and packing."""

GPU = "gpu"
"""The name of the concurrency pool for runs that use a GPU if there is one.

It covers trainings, token extraction, evaluations, and any other job that requests GPUs.
"""

_LIMIT_NOTE = "nextscale/limit/{}"
"""The key under which Dagster stores the limit that nextscale has last set for a pool."""

_GIB_PER_RUN = 3
"""The memory to allow for a run that Dagster starts, which is a process of its own."""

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


def fit_limits_to_launcher(instance: dg.DagsterInstance, project: Project) -> None:
    """Let several runs of a pool execute at once while a home uses a cluster, as a backfill needs.

    Without a cluster, each run starts a Ray with all cores, so the limit returns to 1. A limit that a user
    has set, and the pools of a user's own Dagster deployment, stay as they are.
    """
    if not project.has_pages or instance.get_concurrency_config().pool_config.default_pool_limit != 1:
        return
    storage, notes, wanted = instance.event_log_storage, instance.daemon_cursor_storage, 1
    if uses_cluster(project):
        wanted = read_max_runs() or max(1, min(MAX_RUNS, int(read_memory_gib() / _GIB_PER_RUN)))
    for pool in storage.get_pool_limits():
        key = _LIMIT_NOTE.format(pool.name)
        if (
            pool.name in (CORES, GPU)
            and pool.limit != wanted
            and (pool.from_default or notes.get_cursor_values({key}).get(key) == str(pool.limit))
        ):
            storage.set_concurrency_slots(pool.name, wanted)
            notes.set_cursor_values({key: str(wanted)})


def has_raised_gpu_limit(instance: dg.DagsterInstance) -> bool:
    """Return whether the pool `gpu` allows several runs although no user has asked for that."""
    key = _LIMIT_NOTE.format(GPU)
    noted = int(instance.daemon_cursor_storage.get_cursor_values({key}).get(key, 1))
    return noted > 1 and any(
        (one.name, one.limit) == (GPU, noted) for one in instance.event_log_storage.get_pool_limits()
    )
