"""This module warns before a run if the recipe asks for bf16 on a CPU that only emulates it."""

from __future__ import annotations

from nextscale.assets.execution.cpu_fallback import has_fallen_back
from nextscale.infra.hardware.gpu_presence import may_have_gpu
from nextscale.infra.hardware.precision import SLOW_BF16, advise_fp32, cpu_has_bf16
from nextscale.jobs.recipe import Recipe


def check_cpu_precision(recipe: Recipe) -> list[str]:
    """Return a warning if the recipe computes in bf16 on CPUs that may only emulate it.

    The run keeps bf16, so that a resumed job rounds as it did before.
    """
    keys = recipe.list_bf16_keys()
    if not keys or recipe.device == "cuda":
        return []
    if recipe.runs_on_cluster:  # Its CPUs are not known here.
        what = (
            "bf16 is far slower than fp32 on any node that has neither a GPU nor a CPU with bf16 instructions"
        )
    elif cpu_has_bf16() or (recipe.device == "auto" and may_have_gpu() and not has_fallen_back()):
        return []
    else:
        what = SLOW_BF16
    return [f"warning: {what}. To use fp32, which keeps all finished outputs: {advise_fp32(keys)}"]
