"""This module checks that jobs fit into memory, and chooses the settings that make a training fit."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from nextscale.assets.execution.cpu_fallback import has_fallen_back
from nextscale.assets.execution.model_check import settings_of
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.infra.hardware.gpu_checks import describe_missing_bf16, describe_mixed_gpus, transport_report
from nextscale.infra.hardware.gpu_presence import may_have_gpu
from nextscale.infra.hardware.machines import Machine, read_memory_gib
from nextscale.infra.job import JobSpec
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.fingerprints.pins import apply_pins
from nextscale.jobs.common.training.reporting.run_files import may_resume_without_fp16
from nextscale.jobs.plan.preflight.memory import check_main_memory, check_memory, fit_job, hardware_of


def check_gpus_of(project: Project, assets: Sequence[JobAsset], but: JobAsset | None = None) -> list[str]:
    """Check that the GPUs have enough memory for the assets' jobs, in the precision that they compute in.

    Args:
        but: an asset whose memory is not checked here, because `fit_spec_to_gpus` checks it.

    Returns:
        Lines of information and warnings for the user.

    Raises:
        UserError: a job does not fit into memory.
    """
    assets = [asset for asset in assets if asset.resources.gpus != 0]
    machines = machines_of(project) if assets else []
    hardware = hardware_of(project.recipe, machines, project.recipe.runs_on_cluster) if assets else None
    if hardware is None:
        return []
    lines, warnings = [], []
    if any(asset.is_training for asset in assets):
        lines = transport_report(machines)
        warnings = [describe_mixed_gpus(machines), describe_missing_bf16(machines)]
    jobs = {key: apply_pins(project.home, one) for key, one in settings_of(project, assets).items()}
    jobs.pop(but.key if but else "", None)
    warnings += check_memory(apply_pins(project.home, project.recipe), jobs, hardware)
    return [*lines, *(f"warning: {line}" for line in warnings if line)]


def check_main_memory_of(project: Project, assets: Sequence[JobAsset]) -> None:
    """Check that this machine can hold the recipe's language model, if the assets train it on its CPU.

    Raises:
        UserError: the model does not fit into main memory.
    """
    recipe = project.recipe
    if recipe.runs_on_cluster or not recipe.model.pretrained:
        return
    if all(one.key.removeprefix("training/") not in recipe.stages for one in assets):
        return
    if recipe.device == "cpu" or hardware_of(recipe, machines_of(project), is_cluster=False) is None:
        check_main_memory(recipe, read_memory_gib())


def fit_spec_to_gpus(project: Project, asset: JobAsset, spec: JobSpec[Any], report: Reporter) -> JobSpec[Any]:
    """Return a training's spec with its unset memory settings chosen to fit the GPUs.

    The spec is returned unchanged for a job that runs on CPUs, or that is not a training.

    Raises:
        UserError: the training cannot fit into GPU memory.
    """
    if not asset.is_training or asset.resources.gpus == 0:
        return spec
    hardware = hardware_of(project.recipe, machines_of(project), project.recipe.runs_on_cluster)
    if hardware is None:
        return spec
    fit = partial(fit_job, apply_pins(project.home, project.recipe), asset.key, spec.settings)
    settings, lines, _ = fit(hardware)
    if hardware.card.precision == "float16" and may_resume_without_fp16(spec.output):
        # Settings that fit fp32 also fit fp16. If there are none, the other run was not trained on this card.
        with suppress(UserError):
            settings, lines, _ = fit(replace(hardware, allows_fp16=False))
    for line in lines:
        report.log(line)
    return spec.model_copy(update={"settings": settings})


def machines_of(project: Project) -> list[Machine]:
    """Return the hardware descriptions of the machines that run the project's jobs.

    The list is empty for a single machine without a GPU, because the query takes seconds. It is also empty
    if the run has fallen back to CPUs.
    """
    if has_fallen_back():
        return []
    is_worth_asking = project.recipe.runs_on_cluster or may_have_gpu() or shutil.which("nvidia-smi")
    return project.launcher.machines(project.home) if is_worth_asking else []
