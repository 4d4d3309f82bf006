"""This module checks the GPU software of the machines that will run jobs, and whether all GPUs get work."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress

from nextscale.assets.execution.cpu_fallback import has_fallen_back
from nextscale.assets.execution.memory_check import machines_of
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.infra.hardware.gpu_setup import SetupProblem
from nextscale.infra.hardware.machines import old_gpu_problem
from nextscale.infra.hardware.out_of_memory import raise_unless_check_is_off
from nextscale.jobs.plan.preflight.gpu_use import describe_gpu_use
from nextscale.jobs.recipe import Recipe


def check_gpu_use_of(project: Project, assets: Sequence[JobAsset]) -> list[str]:
    """Return warnings about the settings with which the assets leave GPUs or workers without work."""
    keys, gpus = {asset.key for asset in assets if asset.is_training or asset.group == "tokens"}, 0
    with suppress(UserError):  # A broken driver must not stop a run that needs no GPU.
        gpus = project.launcher.count_gpus(project.home) if keys and not has_fallen_back() else 0
    return describe_gpu_use(project.recipe, keys, gpus)


def check_gpu_setup_of(project: Project, assets: Sequence[JobAsset]) -> list[str]:
    """Check that the machines have the drivers, torch build and compilers that the assets' GPU jobs need.

    Returns:
        Warnings, for example about GPUs that will stay idle.

    Raises:
        UserError: a job would fail on a machine. The message lists all problems of the first such machine.
    """
    assets = [asset for asset in assets if asset.resources.gpus != 0]
    if not assets:
        return []
    # A job without workers falls back to the CPU.
    insists = _names_cuda(project.recipe) and any(
        asset.resources.gpus and not asset.resources.without_workers for asset in assets
    )
    # Only the transformer's attention is compiled.
    compiles = any(asset.group == "training" for asset in assets)
    machines, warnings = machines_of(project), []
    for machine in machines:
        where = f"node {machine.address}" if project.recipe.runs_on_cluster else machine.address
        problems = [machine.gpu_problem] if machine.gpu_problem else []
        if machine.gpus or insists:
            if compiles:
                problems += filter(None, [old_gpu_problem(machine.gpus), *machine.compile_problems])
            if problems:
                warnings += _refuse(problems, where)
        elif problems:
            warnings.append(f"warning: a machine's GPUs will stay idle: {_as_error(problems, where)}")
    # A cluster may start GPU nodes later, so its launcher does this check.
    if (
        insists
        and not project.recipe.runs_on_cluster
        and not any(one.gpus or one.gpu_problem for one in machines)
    ):
        fix = "Check NVIDIA's driver and CUDA_VISIBLE_DEVICES, or change each `device: cuda` to cpu"
        problem = SetupProblem(what="the recipe needs a GPU, but none is visible", fix=fix)
        warnings += _refuse([problem], socket.gethostname())
    return warnings


def _names_cuda(recipe: Recipe) -> bool:
    """Return whether the recipe sets `device: cuda` for a job that uses nextscale's own torch.

    Plug-ins and VLM servers do not count, because they may have their own torch installation.
    """
    flow = recipe.curation.video.flow
    sections = (recipe, recipe.tokens, recipe.inference, recipe.vlm, flow)
    return any(getattr(section, "device", None) == "cuda" for section in sections)


def _refuse(problems: Sequence[SetupProblem], where: str) -> list[str]:
    """Raise the problems as one `UserError`, or return a warning if the user has turned the check off."""
    raise_unless_check_is_off(error := _as_error(problems, where))
    return [f"warning: {error}"]


def _as_error(problems: Sequence[SetupProblem], where: str) -> UserError:
    return UserError("; ".join(one.what for one in problems), where, ". ".join(one.fix for one in problems))
