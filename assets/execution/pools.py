"""Which runs must not run at the same time: a run uses the pools of all its steps, with limits set in the UI.

The `dagster.yaml` we write counts whole runs (`granularity: run`): the queue starts a run when its pools have
room, and a run that has ended, even by a kill, takes up none. A run that a process executes itself does not
wait.
"""

from __future__ import annotations

import dagster as dg

from nextscale.assets.job_asset import JobAsset
from nextscale.assets.namespace import UNPREFIXED, Namespace

CORES = "cores"
"""Runs that use all cores of a machine, such as curation and packing."""

GPU = "gpu"
"""Runs that use the GPU if there is one: trainings, token extraction, evaluations, and what asks for GPUs."""

_GPU_GROUPS = frozenset({"tokenizer", "diffusion", "tokens", "training", "evaluation"})


def pool_of(asset: JobAsset) -> str:
    """The pool of an asset's step."""
    return GPU if asset.group in _GPU_GROUPS or asset.resources.gpus != 0 else CORES


def ensure_limits(instance: dg.DagsterInstance, namespace: Namespace = UNPREFIXED) -> None:
    """Give each pool without a limit the default limit from Dagster's settings.

    Dagster does this when a run of the pool leaves the queue, too late for a second run in the same batch.
    """
    storage = instance.event_log_storage
    if instance.get_concurrency_config().pool_config.default_pool_limit is None:
        return
    for pool in {namespace.pool(CORES), namespace.pool(GPU)} - storage.get_concurrency_keys():
        storage.initialize_concurrency_limit_to_default(pool)
