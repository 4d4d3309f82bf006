"""Time `nextscale run DATA` in a new home, with its default recipe, and record the seconds of each asset.

    python -m bench.gpu.whole_run ./data ./home

Download the recipe's models first, for example with an earlier run, so that the time does not include them.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import time
from pathlib import Path

from bench.gpu.gpu_test import PACKAGES
from bench.harness import write_result
from nextscale.infra.hardware.machines import local_gpus


def main() -> None:
    """Run the pipeline, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("data", type=Path, help="a folder with any of the kinds of data")
    parser.add_argument("home", type=Path, help="a folder that does not exist yet")
    options = parser.parse_args()
    if options.home.exists():
        parser.error(f"{options.home} exists, and its outputs would be reused")
    command = [
        str(Path(sys.executable).with_name("nextscale")),
        "run",
        options.data,
        f"--home={options.home}",
    ]
    start = time.monotonic()
    summary = json.loads(subprocess.run([*command, "--json"], stdout=subprocess.PIPE, check=True).stdout)
    figures = {"seconds": round(time.monotonic() - start), "gpus": [one.model_dump() for one in local_gpus()]}
    figures["conserved"] = summary["conserved"]
    figures["assets"] = [
        {key: one[key] for key in ("asset", "seconds", "counts")} for one in summary["assets"]
    ]
    figures["last_steps"] = {name: one["last"] for name, one in summary["losses"].items()}
    write_result("whole-run", figures, PACKAGES, "cuda" if local_gpus() else "cpu")


if __name__ == "__main__":
    main()
