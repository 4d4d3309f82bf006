"""Run whole recipes on a device, with Dagster, Ray and DeepSpeed. `gpu_test.py` runs these checks."""

from __future__ import annotations

import json
import math
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bench.gpu.gpu_test import Checks

PIPELINE = Path(__file__).with_name("gpu_test.yaml")
MAIN_JOB = Path(__file__).with_name("gpu_main_job.yaml")
LOSS_TOLERANCE = 0.1
"""The maximum relative difference between the final losses on the CPU and on the device.

The two runs differ in rounding, and therefore in some codes and in the noise that they sample.
"""
MAX_HELD_OUT_LOSS = 3.7
"""The limit for each stage of the main job. Guessing among its 64 codes gives 4.2, and a CPU reaches 3.3."""


def run_recipe(recipe: Path, device: str, folder: Path) -> dict[str, Any]:
    """Run a recipe from a folder, in a new home there, and return the output of `nextscale run --json`.

    Raises:
        RuntimeError: the run failed. The message is the run's log.
    """
    environment = {name: value for name, value in os.environ.items() if name != "RAY_ADDRESS"}
    command = [str(Path(sys.executable).with_name("nextscale")), "run", "--json", "--debug"]
    command += [
        f"--recipe={recipe}",
        "--home=home",
        f"--set=device={device}",
        f"--set=tokens.device={device}",
    ]
    folder.mkdir(exist_ok=True)
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, errors="replace")
    if done.returncode:
        raise RuntimeError(done.stderr)
    summary: dict[str, Any] = json.loads(done.stdout)
    return summary


def run_pipeline(device: str) -> Checks:
    """Run a few steps of every kind of training on the CPU and on the device, and compare the two runs."""
    with TemporaryDirectory() as folder, ThreadPoolExecutor() as pool:
        wanted = pool.submit(run_recipe, PIPELINE, "cpu", Path(folder, "reference"))
        found = run_recipe(PIPELINE, device, Path(folder, "device"))
        return compare_runs(wanted.result(), found)


def compare_runs(wanted: dict[str, Any], found: dict[str, Any]) -> Checks:
    """Check that two outputs of `nextscale run --json` have equal record counts and similar final losses."""
    counts = [{one["asset"]: one["counts"]["kept"] for one in run["assets"]} for run in (wanted, found)]
    other = sorted({asset for asset, _ in counts[0].items() ^ counts[1].items()})
    cpu, own = (run["losses"]["training/sft"]["last"]["loss"] for run in (wanted, found))
    return {
        "records": {"passed": found["conserved"] and not other, "assets": len(counts[1]), "differ": other},
        "loss": {"passed": math.isclose(own, cpu, rel_tol=LOSS_TOLERANCE), "loss": own, "on_cpu": cpu},
    }


def run_main_job(device: str) -> Checks:
    """Run the recipe of `nextscale run ./data` in small, on four kinds of synthetic data."""
    from bench.gpu.random_networks import save_autoencoder, save_dinov2

    with TemporaryDirectory() as folder:
        save_autoencoder(Path(folder, "autoencoder"))
        save_dinov2(Path(folder, "dinov2"))
        start = time.monotonic()
        summary = run_recipe(MAIN_JOB, device, Path(folder))
    checks = judge_main_job(summary)
    checks["records"]["seconds"] = round(time.monotonic() - start)
    return checks


def judge_main_job(summary: dict[str, Any]) -> Checks:
    """Check that a run has lost no record, has tokens of every family, and has learnt in both stages."""
    kept = {one["asset"]: one["counts"]["kept"] for one in summary["assets"]}
    tokens = {family: kept.get(f"tokens/{family}", 0) for family in ("t2i", "edit", "subject", "video")}
    errored = sorted({one["asset"] for one in summary["assets"] if one["counts"]["errored"]})
    passed = summary["conserved"] and all(tokens.values()) and not errored and "training/rl" in kept
    checks = {"records": {"passed": passed, "documents": tokens, "errored": errored}}
    for stage in ("pretrain_small", "pretrain_large"):
        loss = summary["losses"][f"training/{stage}"]["last"]["loss/held_out"]
        checks[stage] = {"passed": loss < MAX_HELD_OUT_LOSS, "held_out_loss": loss}
    return checks
