"""Choose the device and the dtype of a job that generates."""

from __future__ import annotations

from typing import Any

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec


def job_device(spec: JobSpec[Any]) -> str | None:
    """Return the device name for a generation job: `cpu` if the recipe's `device` asks for it, else None.

    None means that a GPU is used if there is one. The recipe key `inference.device` alone moves only the
    judge models, so the job must also have been given no GPUs. `spec.inference.device` is None in a spec that
    was not built from a recipe.
    """
    return "cpu" if spec.resources.gpus == 0 and spec.inference.device else None


def find_required_dtype(inference: Inference | None) -> str | None:
    """Return `float32` if a recipe's section `inference` asks for it, and otherwise None for the default."""
    return "float32" if inference and inference.precision == "fp32" else None
