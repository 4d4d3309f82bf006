"""Time 32 drops with stages that only wait, on Ray clusters of 2 and 16 logical workers.

Each drop has one shard. Two scoring plug-ins each sleep for 45 s on it, in place of a model on a GPU, and the
real stages before and after them run too. The whole command is timed, so the start of the workers counts. The
plug-ins log each call and each import, which stands for loading a model.

Run `python -m bench.orchestration.busy_cluster FOLDER`. Finished cases are kept in the folder, and `--only`
runs one case, because the slow cases take up to an hour.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import psutil
from PIL import Image

from bench.harness import describe_run, kept, write_result
from bench.orchestration.demo import export_commit, nextscale

DROPS, RECORDS, WAIT_SECONDS, STAGES = 32, 4, 45, ("first", "second")
CASES = ("earlier-2", "earlier-16", "current-2", "current-16")

_PLUGIN = """import time

open({log!r}, "a").write("loaded\\n")


def score(images):
    start = time.time()
    time.sleep({seconds} * len(images) / {records})
    open({log!r}, "a").write(f"{{start}} {{time.time()}}\\n")
    return [0.0] * len(images)
"""

_HEAD = """import sys, ray
from nextscale.infra.launching.ray_usage_stats import disable_usage_stats
disable_usage_stats()
print(ray.init("local", num_cpus=int(sys.argv[1]), include_dashboard=False)["gcs_address"], flush=True)
sys.stdin.read()
"""


def main() -> None:
    """Run the missing cases, and write the results once all are there."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="the folder for the homes and the finished cases")
    parser.add_argument("--against", default="7fcababc", help="the earlier commit; by default release 0.6.0")
    parser.add_argument("--only", choices=CASES, help="run this case, and write no results file")
    options = parser.parse_args()
    folder = options.folder.resolve()
    cases = {
        name: kept(folder, name, partial(run_case, folder / name, options.against))
        for name in ([options.only] if options.only else CASES)
    }
    print(json.dumps(cases))
    if not options.only:
        waits = DROPS * WAIT_SECONDS * len(STAGES)
        figures = {"against": options.against, "drops": DROPS, "seconds_of_waiting": waits, "cases": cases}
        for code in ("earlier", "current"):
            figures[f"speedup_{code}"] = round(
                cases[f"{code}-2"]["seconds"] / cases[f"{code}-16"]["seconds"], 2
            )
        # This ratio cannot gain from anything that slows down the run on two workers.
        figures["speedup_over_ideal_2"] = round(waits / 2 / cases["current-16"]["seconds"], 2)
        write_result("busy_cluster", figures, ["dagster", "ray"])


def run_case(folder: Path, against: str) -> dict[str, Any]:
    """Run the case that the folder is named after in a new home, and return its metrics."""
    code, workers = folder.name.split("-")
    shutil.rmtree(folder, ignore_errors=True)
    write_images(folder / "images")
    checkout = export_commit(against, folder / "code") if code == "earlier" else Path(__file__).parents[2]
    subprocess.run(
        [sys.executable, "-m", "compileall", "-q", "assets", "infra", "jobs", "pipelines"],
        cwd=checkout,
        check=True,
    )
    log, plugin = folder / "calls.log", folder / "waiting.py"
    plugin.write_text(_PLUGIN.format(log=str(log), seconds=WAIT_SECONDS, records=RECORDS))
    source = {"uri": folder / "images", "shard_records": RECORDS, "drop_shards": 1}
    settings = [f"sources.t2i.{key}={value}" for key, value in source.items()]
    settings += [f"curation.t2i.scores.{name}={{target: '{plugin}:score', max: 1}}" for name in STAGES]
    command = ["run", "--recipe", "finetune", "--home", str(folder / "home"), "--select", "t2i/filtered"]
    with start_cluster(int(workers), checkout):
        start, _ = time.monotonic(), psutil.cpu_percent()
        nextscale(*command, *(f"--set={one}" for one in settings), checkout=checkout)
        seconds, load = time.monotonic() - start, psutil.cpu_percent()
    lines = log.read_text().splitlines()
    spans = [tuple(map(float, line.split())) for line in lines if line != "loaded"]
    return {
        "seconds": round(seconds, 1),
        "most_at_once": max(sum(first <= moment < last for first, last in spans) for moment, _ in spans),
        "loads": lines.count("loaded"),
        "machine_cpu_percent": load,
        "commit": against if code == "earlier" else describe_run()["commit"],
    }


def write_images(folder: Path) -> None:
    """Write distinct captioned images for all drops."""
    folder.mkdir(parents=True)
    for number in range(DROPS * RECORDS):
        pixels_HWC = np.random.default_rng(number).integers(0, 256, (24, 24, 3), np.uint8)
        Image.fromarray(pixels_HWC).resize((288, 288), Image.Resampling.NEAREST).save(
            folder / f"{number:03}.jpg"
        )
        (folder / f"{number:03}.txt").write_text(f"a mosaic of coloured tiles, number {number}")


@contextmanager
def start_cluster(cpus: int, checkout: Path) -> Iterator[None]:
    """Start a Ray on loopback that runs a checkout's code, and point RAY_ADDRESS at it during the block."""
    variables = {"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0", "RAY_USAGE_STATS_ENABLED": "0"}
    with (
        patch.dict(
            os.environ,
            variables,
            PYTHONPATH=str(checkout / "src"),
            RAY_AUTH_MODE="disabled",
            RAY_worker_niceness="0",
        ),
        subprocess.Popen(
            [sys.executable, "-P", "-c", _HEAD, str(cpus)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as head,
    ):
        assert head.stdout is not None
        if not (address := head.stdout.readline().strip()):
            raise RuntimeError("Ray did not start")
        os.environ["RAY_ADDRESS"] = address
        yield


if __name__ == "__main__":
    main()
