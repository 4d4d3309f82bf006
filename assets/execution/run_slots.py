"""This module decides how many Dagster runs one command executes at the same time.

The number does not limit the workers. It only has to be large enough to keep them busy, and small enough for
the memory of the machine on which the jobs plan their units and collect their results.
"""

from __future__ import annotations

import math
import os

from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.infra.hardware.machines import count_cores, read_memory_gib
from nextscale.infra.launching.launch import RayJobsLauncher
from nextscale.infra.launching.local_ray import capacity, ensure_ray

VARIABLE = "NEXTSCALE_MAX_RUNS"

MAX_RUNS = 64
"""The largest default. With 64 shards in a drop, this many runs keep 4,096 workers busy."""

MIN_RECORDS_ON_WORKER = 10_000
"""The size of a drop from which its job takes longer than starting a worker for that job."""

_RECORD_BYTES = 10_000
"""The size of a small record, by which the records of uncounted files are estimated."""

_GIB_PER_LOCAL_RUN = 6
"""The memory of a run together with its workers."""

_GIB_PER_THREAD, _GIB_PER_RAY_JOB = 1, 2


def runs_beside_others(asset: JobAsset) -> bool:
    """Return whether an asset's job prepares data, and leaves any GPU work to Ray's workers.

    Trainings and evaluations run alone, because they may compute in this process and handle its signals.
    """
    is_data = asset.group.startswith("curation") or asset.group in ("tokens", "used", "packing", "cards")
    return is_data and not asset.resources.without_workers


def uses_cluster(project: Project) -> bool:
    """Return whether a project's jobs run on a Ray cluster that several processes can share."""
    return project.recipe.launcher == "ray_jobs" or bool(os.environ.get("RAY_ADDRESS"))


def read_max_runs() -> int | None:
    """Return the value of NEXTSCALE_MAX_RUNS, or None if it is not set.

    Raises:
        UserError: the value is not a whole number from 1 to 200.
    """
    if not (text := os.environ.get(VARIABLE, "").strip()):
        return None
    if not (text.isdecimal() and len(text) <= 3 and 1 <= int(text) <= 200):
        raise UserError(
            f"{text[:40]!r} is not a whole number from 1 to 200", VARIABLE, "Correct it, or unset it"
        )
    return int(text)


def is_concurrent(project: Project) -> bool:
    """Return whether runs may overlap. Unlike `count_run_slots`, this never contacts a cluster."""
    return (uses_cluster(project) and not read_max_runs()) or count_run_slots(project) > 1


def count_run_slots(project: Project) -> int:
    """Return the maximum number of runs at a time.

    A cluster gets more runs than it has cores, so that the next drop is waiting when a worker becomes free.
    """
    if given := read_max_runs():
        return given
    if isinstance(launcher := project.launcher, RayJobsLauncher):
        cluster = launcher.inspect_cluster(project.home)
        heads = [node.machine.gib for node in cluster.nodes if node.is_head and node.machine]
        limits = [2 * cluster.cpus, *(gib / _GIB_PER_RAY_JOB for gib in heads)]
    elif uses_cluster(project):
        ensure_ray()
        limits = [2 * capacity("CPU"), read_memory_gib() / _GIB_PER_THREAD]
    else:
        cores = count_cores()
        return count_local_slots(cores, read_memory_gib()) if cores // 2 > 1 else 1
    return max(1, int(min(MAX_RUNS, *limits)))


def count_local_slots(cores: int, memory_gib: float = math.inf) -> int:
    """Return the default number of runs at a time on one machine: one per two cores, if memory allows."""
    return max(1, int(min(MAX_RUNS, cores // 2, memory_gib / _GIB_PER_LOCAL_RUN)))


def runs_on_worker(place: Place, project: Project) -> bool:
    """Return whether the job of a drop moves from this process to one of Ray's workers.

    The runs of one process take turns, so they would plan, filter and list one drop at a time.
    """
    asset = place.asset
    # The index of earlier drops is on this machine's disk.
    if asset.earlier_drops or not _is_large_drop(place, project):
        return False
    if uses_cluster(project):
        return True
    # On one machine, only this process can reach the workers that have models loaded.
    return asset.only_decides and len(project.find_listings(asset.family)) > 1 and is_concurrent(project)


def is_checked_on_worker(place: Place, project: Project) -> bool:
    """Return whether the checks of an output move from this process to one of a cluster's workers."""
    return uses_cluster(project) and _is_large_drop(place, project)


def _is_large_drop(place: Place, project: Project) -> bool:
    """Return whether an output is a drop that is worth a Ray task. `launcher: ray_jobs` can start none."""
    asset = place.asset
    is_drop = asset.partitioning.startswith("drop") and runs_beside_others(asset)
    if not is_drop or project.recipe.launcher != "in_process":
        return False
    folders = (folder for key in asset.inputs[:1] for folder in place.upstream.get(key, ()))
    manifests = list(filter(None, map(project.find_manifest, folders)))
    if records := sum(one.counts.total for one in manifests):
        return records >= MIN_RECORDS_ON_WORKER
    # A listing does not count the records inside archives.
    return sum(one.metadata.get("bytes", 0) for one in manifests) >= MIN_RECORDS_ON_WORKER * _RECORD_BYTES
