"""Choose the device of a job that generates."""

from __future__ import annotations

from typing import Any

from nextscale.infra.job import JobSpec


def job_device(spec: JobSpec[Any]) -> str | None:
    """Return the device name for a generation job: `cpu` if the recipe's `device` asks for it, else None.

    None means that a GPU is used if there is one. The recipe key `inference.device` alone moves only the
    judge models, so the job must also have been given no GPUs. `spec.inference.device` is None in a spec that
    was not built from a recipe.
    """
    return "cpu" if spec.resources.gpus == 0 and spec.inference.device else None
