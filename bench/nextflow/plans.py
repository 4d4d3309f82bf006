"""Record what `nextscale plan` estimates for the recipe `nextflow` and for the notebook. This is arithmetic.

python -m bench.nextflow.plans
"""

from __future__ import annotations

import json
from tempfile import TemporaryDirectory
from typing import Any

from bench.harness import write_result
from bench.orchestration.demo import nextscale

MACHINES = {"T4": 1, "RTX-4090": 1, "H100": 8}
"""The number of GPUs of each card."""

RECORDS = {"t2i": 100_000, "edit": 10_000, "subject": 10_000, "video": 1000}


NOTEBOOK_RECORDS = {"t2i": 400, "edit": 100, "subject": 100, "video": 50}
"""Upper bounds of the example data, on which the notebook runs the recipe `unified`."""


def estimate_plan(recipe: str, records: dict[str, int], card: str, gpus: int) -> dict[str, Any]:
    """Return the peak memory, the disk space and the total time of a recipe's plan on a machine."""
    settings = [f"--set=sources.{family}.uri={family}" for family in records]
    settings += [f"--set=expected.{family}.count={count}" for family, count in records.items()]
    with TemporaryDirectory() as home:
        options = [f"--recipe={recipe}", f"--home={home}", f"--card={card}", f"--gpus={gpus}", *settings]
        plan = json.loads(nextscale("plan", *options, "--json"))
    jobs = plan["memory"]["assets"]
    return {
        "gpus": gpus,
        "fits": all(job["fits"] for job in jobs),
        "card_gib": plan["memory"]["card"]["gib"],
        "peak_gib": round(max(job["gpu"] for job in jobs), 1),
        "host_gib": round(max(job["host"] for job in jobs)),
        "chosen": sorted({setting.rpartition(".")[2] for job in jobs for setting in job["chosen"]}),
        "assumed_tflops": plan["cluster"]["tflops"],
        "disk_gb": round(plan["total"]["bytes"] / 1e9, 1),
        "hours": round(plan["total"]["seconds"] / 3600, 1),
    }


if __name__ == "__main__":
    plans = {card: estimate_plan("nextflow", RECORDS, card, gpus) for card, gpus in MACHINES.items()}
    plans["notebook"] = estimate_plan("unified", NOTEBOOK_RECORDS, "T4", 1)
    write_result("nextflow-plans", plans, ["torch"])
