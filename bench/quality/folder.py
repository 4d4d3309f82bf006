"""Measure the results and the run time of `nextscale run --recipe folder` on a folder of captioned images.

The whole command is timed from outside in an empty home, so run this on an idle machine. The times are
compared with the estimate that the command prints when it starts. To keep the samples, name a home.

    python -m bench.quality.folder IMAGES [--home HOME] [--set KEY=VALUE ...]
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import time
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Any

import psutil

from bench.harness import write_result

PACKAGES = ["dagster", "deepspeed", "ray", "torch", "transformers"]
ESTIMATE = re.compile(r"estimate: first samples in about (\d+) min, everything in about (\d+) min")
FIT, SAMPLES = "fit: ", "first samples: "


def main() -> None:
    """Run the `folder` recipe once, and write its times, record counts and metrics to the result file."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("images", type=Path)
    parser.add_argument("--home", type=Path, help="an empty one, which is kept; default: a temporary one")
    parser.add_argument("--set", action="append", default=[], dest="changes", metavar="KEY=VALUE")
    options = parser.parse_args()
    if options.home and options.home.exists() and any(options.home.iterdir()):
        parser.error(f"{options.home} is not empty, so its run would reuse results")
    with nullcontext(options.home) if options.home else TemporaryDirectory() as home:
        settings = [f"sources.t2i.uri={options.images.resolve()}", *options.changes]
        figures = timed_run(["--home", str(home), *(f"--set={one}" for one in settings)])
    write_result("folder", figures | {"changes": options.changes}, PACKAGES)


def timed_run(arguments: list[str]) -> dict[str, Any]:
    """Run the `folder` recipe, echoing its progress, and return its times, counts, losses and metrics."""
    program = str(Path(sys.executable).parent / "nextscale")
    command = [program, "run", "--recipe", "folder", "--json", *arguments]
    figures: dict[str, Any] = {}
    start, busy = time.monotonic(), _busy_seconds()
    with TemporaryFile() as out:
        with subprocess.Popen(command, stdout=out, stderr=subprocess.PIPE, text=True) as process:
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
        return {"fit": line.removeprefix(FIT)}
    if found := ESTIMATE.match(line):
        minutes = {"first_samples": int(found[1]), "in_all": int(found[2])}
        return {"estimated_minutes": minutes, "seconds_to_estimate": seconds}
    if line.startswith(SAMPLES):
        return {"seconds_to_first_samples": seconds}
    return {}


def _busy_seconds() -> float:
    """Return the busy CPU seconds of the whole machine since boot.

    Counting only child processes would leave out Ray's workers.
    """
    times = psutil.cpu_times()
    return float(times.user + times.nice + times.system)


if __name__ == "__main__":
    main()
