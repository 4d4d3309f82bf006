"""Measure the results, time and memory of `nextscale run --recipe folder` or `photos` on a folder of images.

The whole command is timed from outside in an empty home, so run this on an idle machine. The times are
compared with the estimate that the command prints when it starts. To keep the samples, name a home.

    python -m bench.quality.folder IMAGES [--recipe photos] [--home HOME] [--set KEY=VALUE ...]
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Any

import psutil

from bench.harness import write_result

PACKAGES = ["dagster", "deepspeed", "ray", "torch", "transformers"]
ESTIMATE = re.compile(r"estimate: first samples in about (\d+) min, everything in about (\d+) min")
FIT, MIXTURE, SAMPLES = "fit: ", "mixture: ", "first samples: "
RESULTS = {"folder": "folder", "photos": "photos-run"}
"""The name of the result file, by recipe."""
_MEMORY_INTERVAL_SECONDS = 5


def main() -> None:
    """Run a recipe once, and write its times, record counts and metrics to the result file."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("images", type=Path)
    parser.add_argument("--recipe", choices=RESULTS, default="folder")
    parser.add_argument("--home", type=Path, help="an empty one, which is kept; default: a temporary one")
    parser.add_argument("--set", action="append", default=[], dest="changes", metavar="KEY=VALUE")
    options = parser.parse_args()
    if options.home and options.home.exists() and any(options.home.iterdir()):
        parser.error(f"{options.home} is not empty, so its run would reuse results")
    with nullcontext(options.home) if options.home else TemporaryDirectory() as home:
        settings = [f"sources.t2i.uri={options.images.resolve()}", *options.changes]
        arguments = ["--recipe", options.recipe, "--home", str(home), *(f"--set={one}" for one in settings)]
        figures = timed_run(arguments)
    write_result(RESULTS[options.recipe], figures | {"changes": options.changes}, PACKAGES)


def timed_run(arguments: list[str], checkout: Path | None = None) -> dict[str, Any]:
    """Call `nextscale run`, echo its progress, and return its times, memory, counts, losses and metrics.

    With a `checkout`, the command runs that folder's code instead of the installed code.
    """
    environment = {**os.environ, "PYTHONPATH": str(checkout / "src")} if checkout else None
    program = str(Path(sys.executable).parent / "nextscale")
    command = [program, "run", "--json", *arguments]
    figures: dict[str, Any] = {}
    start, busy = time.monotonic(), _busy_seconds()
    with TemporaryFile() as out, ThreadPoolExecutor(1) as pool:
        with subprocess.Popen(
            command, stdout=out, stderr=subprocess.PIPE, text=True, env=environment
        ) as process:
            peak_bytes = pool.submit(_measure_peak_memory, process)
            for line in process.stderr or ():
                seconds = round(time.monotonic() - start)
                print(f"{seconds:>5} s  {line}", end="", flush=True)
                figures |= _noted(line.strip(), seconds)
        if process.returncode:
            sys.exit(process.returncode)
        out.seek(0)
        result = json.load(out)
    return figures | {
        "seconds_in_all": round(time.monotonic() - start),
        "cpu_seconds": round(_busy_seconds() - busy),
        "peak_gb": round(peak_bytes.result() / 1e9, 2),
        "conserved": result["conserved"],
        "assets": [
            {"asset": one["asset"], "counts": one["counts"], "seconds": round(one["seconds"], 1)}
            for one in result["assets"]
        ],
        "losses": result["losses"],
        "evaluation": result["figures"],
    }


def _noted(line: str, seconds: int) -> dict[str, Any]:
    """Extract the fitted settings, the time estimate or the time to first samples from a progress line.

    The result is empty for any other line.
    """
    if line.startswith(FIT):
        names = {"RAFT": "fit_of_flow", "bf16": "fit_of_precision", "the model": "fit_of_base"}
        name = next((name for words, name in names.items() if words in line), "fit")
        return {name: line.removeprefix(FIT)}
    if line.startswith(MIXTURE):
        return {"mixture": line.removeprefix(MIXTURE).partition(". ")[0]}
    if found := ESTIMATE.match(line):
        minutes = {"first_samples": int(found[1]), "in_all": int(found[2])}
        return {"estimated_minutes": minutes, "seconds_to_estimate": seconds}
    if line.startswith(SAMPLES):
        return {"seconds_to_first_samples": seconds}
    return {}


def _measure_peak_memory(process: subprocess.Popen[str]) -> int:
    """Sample the memory of a process and its descendants until it exits, and return the peak in bytes.

    The measure is the proportional set size, which counts pages that several processes share only once.
    """
    parent, peak = psutil.Process(process.pid), 0
    while process.poll() is None:
        members, total = [parent], 0
        with suppress(psutil.NoSuchProcess):
            members += parent.children(recursive=True)
        for member in members:
            with suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # The member has just exited.
                total += member.memory_full_info().pss
        peak = max(peak, total)
        time.sleep(_MEMORY_INTERVAL_SECONDS)
    return peak


def _busy_seconds() -> float:
    """Return the busy CPU seconds of the whole machine since boot.

    Counting only child processes would leave out Ray's workers.
    """
    times = psutil.cpu_times()
    return float(times.user + times.nice + times.system)


if __name__ == "__main__":
    main()
