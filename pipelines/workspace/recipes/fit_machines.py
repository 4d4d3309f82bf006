"""Find the GPUs and cores of the machines that will run a recipe: this machine, or the nodes of a cluster."""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import Literal

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.gpu_presence import may_have_gpu
from nextscale.infra.hardware.machines import count_cores, find_local_gpu_problems
from nextscale.infra.hardware.precision import cpu_has_bf16
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.recipes.facts import Machines


def find_machines(recipe: Recipe, has_gpu: bool | None, gpus: int | None, raft_url: str) -> Machines:
    """Describe the machines that will run a recipe. An unreachable cluster raises no error.

    With `device: auto`, this machine counts as one without GPUs if its GPUs cannot train.

    Args:
        has_gpu: whether imagined machines have a GPU. If it is given, no cluster is asked.
        gpus: the number of GPUs of the imagined machines. Default: this machine's, and at least one.
        raft_url: the URL of weights that the machines must be able to get, or "".
    """
    machines = _inspect_machines(recipe, has_gpu, gpus, raft_url)
    if not raft_url or recipe.launcher != "in_process":
        return machines
    from nextscale.infra.files.torch_weights import can_get_weights

    # With `RAY_ADDRESS`, this machine answers for the cluster, because the run loads the weights here first.
    return replace(machines, lacks_raft=not can_get_weights(raft_url))


def _inspect_machines(recipe: Recipe, has_gpu: bool | None, gpus: int | None, raft_url: str) -> Machines:
    if recipe.runs_on_cluster and has_gpu is None:
        try:
            return _survey_cluster(recipe, raft_url)
        except UserError as error:
            return Machines(
                None if recipe.device == "auto" else recipe.device, is_cluster=True, problem=error
            )
    is_automatic = recipe.device == "auto" and not (has_gpu or gpus)
    # The problems are found first, because counting starts CUDA, after which the GPUs cannot be hidden.
    if recipe.device == "cpu" or has_gpu is False or (is_automatic and find_local_gpu_problems()):
        gpus = 0
    else:
        gpus = gpus or _count_local_gpus() or int(bool(has_gpu))
    device, is_cluster = _choose_device(recipe, gpus), recipe.runs_on_cluster
    # A cluster never gets bf16 on CPUs, because a node that joins later may only emulate it.
    has_bf16 = device == "cpu" and not is_cluster and cpu_has_bf16()
    return Machines(device, gpus, count_cores(), is_cluster, has_bf16=has_bf16)


def find_raft_url(recipe: Recipe, is_preview: bool) -> str:
    """Return the URL of RAFT's published weights if the machines must be tested for them, or else "".

    A preview sends no request for weights, and assumes that they can be downloaded unless it is offline.
    """
    flow = recipe.curation.video.flow
    if recipe.sources.video is None or flow.kind != "raft" or flow.weights:
        return ""
    from huggingface_hub import is_offline_mode

    from nextscale.jobs.curate.video.raft_weights import find_published_url

    return "" if is_preview and not is_offline_mode() else find_published_url(flow)


def _survey_cluster(recipe: Recipe, raft_url: str) -> Machines:
    from nextscale.infra.launching.cluster_survey import survey_job_server, survey_ray_address

    submits_jobs = recipe.launcher == "ray_jobs"
    cluster = survey_job_server(recipe.ray_address, raft_url) if submits_jobs else survey_ray_address()
    if recipe.device == "auto" and not (cluster.cpus or cluster.gpus):
        what = "the cluster has no workers yet, so it is not known whether they will have GPUs"
        fix = "Set NEXTSCALE_MAX_CPUS and NEXTSCALE_MAX_GPUS on its nodes, or start its workers"
        raise UserError(what, recipe.ray_address if submits_jobs else "RAY_ADDRESS", fix)
    gpus = 0 if recipe.device == "cpu" else int(cluster.gpus)
    # The job server runs a job that asks for no GPU on the head node.
    starts_without_gpu = submits_jobs and not any(node.gpus for node in cluster.nodes if node.is_head)
    are_on_demand = gpus > sum(node.gpus for node in cluster.nodes)
    return Machines(
        _choose_device(recipe, gpus),
        gpus,
        min((node.cores for node in cluster.nodes), default=1),
        is_cluster=True,
        has_remote_gpus=bool(gpus) and (starts_without_gpu or are_on_demand),
        lacks_raft=any(node.lacks_weights for node in cluster.nodes),
    )


def _choose_device(recipe: Recipe, gpus: int) -> Literal["cpu", "cuda"]:
    return "cuda" if gpus or recipe.device == "cuda" else "cpu"


def _count_local_gpus() -> int:
    """Return the number of GPUs that torch can use on this machine, respecting CUDA_VISIBLE_DEVICES."""
    if "torch" not in sys.modules and not may_have_gpu():  # A run that only curates never needs torch.
        return 0
    import torch

    return max(1, torch.cuda.device_count()) if torch.cuda.is_available() else 0
