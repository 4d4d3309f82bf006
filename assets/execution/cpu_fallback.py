"""This module keeps a run with `device: auto` on the CPUs if this machine's GPUs cannot train.

The recipe stays as it is, so no fingerprint changes. The GPUs are hidden from CUDA and from the Ray that the
run starts. Each job is also told to use CPUs, because hiding has no effect on a CUDA or a Ray that has
already started, as in a notebook.

A cluster never falls back. Its other nodes may have working GPUs, so `gpu_setup.py` reports the faulty node.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

from nextscale.assets.home.project import Project
from nextscale.infra.hardware.machines import find_local_gpu_problems
from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.recipe import Recipe

_VARIABLE = "CUDA_VISIBLE_DEVICES"

_decision: bool | None = None
"""Whether the run of this process has fallen back to CPUs, or None outside `fall_back_to_cpus`."""


@contextmanager
def fall_back_to_cpus(
    recipe: Recipe, resources: Iterable[Resources], log: Callable[[str], None]
) -> Iterator[None]:
    """Keep the jobs of the block off this machine's GPUs if these cannot train, and log one line of why.

    Nothing changes if one of the jobs asks for a GPU explicitly. A nested block follows the outermost one,
    which knows all jobs of the run.

    Args:
        resources: the resources of all jobs that the block may run.
    """
    global _decision
    if _decision is not None:
        yield
        return
    if line := _explain_fallback(recipe, {one.gpus for one in resources}):
        log(line)
    _decision = bool(line)
    try:
        with _hide_gpus() if line else nullcontext():
            yield
    finally:
        _decision = None


def has_fallen_back() -> bool:
    """Return whether the current run keeps off this machine's GPUs."""
    return bool(_decision)


def apply_fallback(spec: JobSpec[Any]) -> JobSpec[Any]:
    """Return a job's spec without a GPU if the run has fallen back to CPUs, and otherwise unchanged."""
    if not _decision:
        return spec
    resources = spec.resources.model_copy(update={"gpus": 0.0})
    inference = spec.inference.model_copy(update={"device": "cpu"})
    return spec.model_copy(update={"resources": resources, "inference": inference})


def run_with_fallback(project: Project, job: str, spec: JobSpec[Any], report: Reporter) -> Manifest:
    """Run a single job outside Dagster, on CPUs if this machine's GPUs cannot train."""
    with fall_back_to_cpus(project.recipe, [spec.resources], report.log):
        return project.launcher.run(job, apply_fallback(spec), report)


def _explain_fallback(recipe: Recipe, gpus: set[float | None]) -> str:
    """Return the warning for jobs with these `Resources.gpus` if they must use CPUs, and otherwise ""."""
    if recipe.runs_on_cluster or recipe.device == "cuda" or any(gpus) or None not in gpus:
        return ""
    # With `device: cpu`, only networks with their own `auto` use a GPU, and those compile nothing.
    if not (problems := find_local_gpu_problems(compiles=recipe.device == "auto")):
        return ""
    what, fix = "; ".join(one.what for one in problems), ". ".join(one.fix for one in problems)
    return f"warning: this run uses only CPUs, because {what}. {fix}"


@contextmanager
def _hide_gpus() -> Iterator[None]:
    before = os.environ.get(_VARIABLE)
    os.environ[_VARIABLE] = ""
    try:
        yield
    finally:
        if before is None:
            os.environ.pop(_VARIABLE, None)
        else:
            os.environ[_VARIABLE] = before
