"""Check nextscale on your GPU, and write one result file to send in. Nothing is downloaded.

    make gpu-test

The script compares every network's results with the CPU's, and runs two small recipes on both devices. It
also measures speed and memory beside the estimates of `nextscale plan`. Each group of checks runs in its own
process, so a crash in one does not stop the others. See docs/reference/gpus.md.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psutil

from bench.harness import RESULTS, write_result
from nextscale.infra.hardware.machines import local_gpus

RECIPE = Path(__file__).with_suffix(".yaml")
PHOTOS_RECIPE = RECIPE.with_name("gpu_photos.yaml")
PARTS = ("networks", "training", "reduction", "generation", "pipeline", "photos-networks", "photos-pipeline")
PACKAGES = ["torch", "deepspeed", "ray", "transformers"]
LOSS_TOLERANCE = 0.1
"""The maximum relative difference between the final losses on the CPU and on the device.

The two runs differ in rounding, and therefore in some codes and in the noise that they sample.
"""
_TIMEOUT_SECONDS = 1200


def main() -> None:
    """Run the groups of checks, print a line for each check, and exit with status 1 if any failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--device", default="cuda", choices=["cuda", "cpu"], help="cpu: rehearse, in small")
    parser.add_argument(
        "--only", nargs="+", choices=PARTS, default=PARTS, help="run fewer, and write no file"
    )
    parser.add_argument("--inside", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        part, file = options.inside
        Path(file).write_text(json.dumps(run_part(part, options.device)))
        return
    gpus = local_gpus()
    if options.device == "cuda" and not gpus:
        parser.exit(2, "torch finds no GPU: `nextscale doctor` says why, and what to install\n")
    checks: dict[str, Any] = {}
    for part in options.only:
        print(f"{part} ...", flush=True)
        start, found = time.monotonic(), apart(part, options.device)
        for name, figures in found.items():
            rest = {key: value for key, value in figures.items() if key != "passed"}
            rest = rest["error"][-1:] if "error" in rest else rest  # The result file has more of the error.
            print(f"  {'ok    ' if figures['passed'] else 'FAILED'} {name}: {json.dumps(rest)}")
        print(f"  {time.monotonic() - start:.0f} s", flush=True)
        checks |= {f"{part}/{name}": figures for name, figures in found.items()}
    if set(options.only) == set(PARTS):
        figures = {"gpus": [gpu.model_dump() for gpu in gpus], "checks": checks}
        write_result("gpu-test", figures, PACKAGES, options.device)
        print(f"Please send in {RESULTS / f'gpu-test-{options.device}.json'}, also if a check failed.")
    if failed := [name for name, figures in checks.items() if not figures["passed"]]:
        sys.exit(f"failed: {', '.join(failed)}")


def apart(part: str, device: str) -> dict[str, Any]:
    """Run one group of checks in a subprocess, and return their results by name.

    If the subprocess crashes or times out, the result is a single failed check with the end of its stderr or
    a timeout message.
    """
    with TemporaryDirectory() as folder:
        file = Path(folder, "checks.json")
        command = [sys.executable, "-m", "bench.gpu.gpu_test", "--device", device]
        command += ["--inside", part, str(file)]
        with psutil.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
            try:
                _, said = process.communicate(timeout=_TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                for one in (*process.children(recursive=True), process):
                    with suppress(psutil.NoSuchProcess):
                        one.kill()
                said = f"not finished after {_TIMEOUT_SECONDS} s"
        return json.loads(file.read_text()) if file.exists() else {"all": failure(said)}


def failure(output: str) -> dict[str, Any]:
    """Build a failed check's result from the last 12 lines of its output, hiding the user's home path."""
    return {"passed": False, "error": output.replace(str(Path.home()), "~").strip().splitlines()[-12:]}


def run_part(part: str, device: str) -> dict[str, Any]:
    """Run one group of checks in this process, and return their results by name."""
    if part == "pipeline":
        return pipeline(device)
    if part == "photos-pipeline":
        from bench.gpu.gpu_photos import save_random_autoencoder

        with TemporaryDirectory() as folder:
            save_random_autoencoder(Path(folder))
            return pipeline(device, PHOTOS_RECIPE, "pretrain", [f"tokenizer.autoencoder={folder}"])
    if part == "reduction":
        from bench.gpu.gpu_reduction import reduction

        return reduction(device)
    if part in ("training", "generation"):
        from bench.gpu import gpu_speed

        return {"speed": getattr(gpu_speed, part)(device)}
    from bench.gpu import gpu_agreement, gpu_photos

    found = {}
    for name, check in (gpu_agreement if part == "networks" else gpu_photos).CHECKS.items():
        try:
            found[name] = check(device)
        except Exception as error:
            found[name] = failure(f"{type(error).__name__}: {error}")
    return found


def pipeline(
    device: str, recipe: Path = RECIPE, stage: str = "sft", overrides: Sequence[str] = ()
) -> dict[str, Any]:
    """Run a recipe on the CPU and the device concurrently, and compare record counts and a stage's loss."""
    environment = {name: value for name, value in os.environ.items() if name != "RAY_ADDRESS"}
    with TemporaryDirectory() as folder:
        runs = []
        for number, kind in enumerate(("cpu", device)):
            command = [
                str(Path(sys.executable).with_name("nextscale")),
                "run",
                "--json",
                f"--recipe={recipe}",
                *(f"--set={override}" for override in overrides),
            ]
            command += [f"--home={folder}/{number}", f"--set=device={kind}", f"--set=tokens.device={kind}"]
            with open(f"{folder}/{number}.json", "w") as out, open(f"{folder}/{number}.log", "w") as log:
                runs.append(subprocess.Popen(command, stdout=out, stderr=log, env=environment))
        if failed := [number for number, run in enumerate(runs) if run.wait()]:
            return {"run": failure(Path(folder, f"{failed[0]}.log").read_text())}
        wanted, found = (json.loads(Path(folder, f"{number}.json").read_text()) for number in (0, 1))
        return compare_runs(wanted, found, stage)


def compare_runs(wanted: dict[str, Any], found: dict[str, Any], stage: str = "sft") -> dict[str, Any]:
    """Check that two outputs of `nextscale run --json` have equal record counts and similar final losses."""
    counts = [{one["asset"]: one["counts"]["kept"] for one in run["assets"]} for run in (wanted, found)]
    other = sorted({asset for asset, _ in counts[0].items() ^ counts[1].items()})
    checks = {
        "records": {"passed": found["conserved"] and not other, "assets": len(counts[1]), "differ": other}
    }
    cpu, own = (run["losses"][f"training/{stage}"]["last"]["loss"] for run in (wanted, found))
    checks["loss"] = {"passed": math.isclose(own, cpu, rel_tol=LOSS_TOLERANCE), "loss": own, "on_cpu": cpu}
    return checks


if __name__ == "__main__":
    main()
