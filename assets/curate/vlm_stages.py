"""This module provides the version and resources of the stages that may query a vision-language model."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from nextscale.infra.job import Resources
from nextscale.jobs.common.vlm.settings import Asked, InClusterVllm, TransformersModel, VlmSettings

_CORRECTED = (
    "replies that echo the prompt, contradict themselves or are cut off are rejected, plain text is "
    "accepted, and failed requests count towards the cost; a rebuild takes all other answers from the cache"
)


def vlm_asset_fields(
    version: str, model: VlmSettings | None, corrections: Mapping[str, str] = {}
) -> dict[str, Any]:
    """Return the `JobAsset` fields for a stage that may query a vision-language model (VLM).

    If `model` is a real VLM, the version is raised by one for the fixes to the parsing of replies, and the
    model's resources are added. Otherwise `version` and `corrections` are returned unchanged.
    """
    if not isinstance(model, Asked):
        return {"version": version, "corrections": corrections}
    later = str(int(version) + 1)
    return {
        "version": later,
        "corrections": {**corrections, later: _CORRECTED},
        "resources": _resources(model),
    }


def _resources(model: Asked) -> Resources:
    if isinstance(model, TransformersModel):
        return Resources(workers=model.workers, gpus={"auto": None, "cpu": 0.0, "cuda": 1.0}[model.device])
    if isinstance(model, InClusterVllm):
        return Resources(workers=model.engines, gpus=1 if model.command is None else model.gpus)
    return Resources()
