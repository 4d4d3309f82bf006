"""Time the demo recipe stage by stage in an empty home, and then time the same command with cached outputs.

Each command is timed once as a whole, from outside. Run `python -m bench.orchestration.demo [HOME]`. If you
name a home, it is kept afterwards.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bench.harness import write_result

PACKAGES = ["dagster", "deepspeed", "ray", "torch", "transformers"]
HELD = ("asset", "state", "files", "bytes")
"""The fields reported for each asset in the final home."""
EVALUATION = "evaluation/sft/fixed_prompts"


def main() -> None:
    """Run the demo recipe twice in an initially empty home, and record its times and outputs."""
    with nullcontext(sys.argv[1]) if len(sys.argv) > 1 else TemporaryDirectory() as home:
        first, made = timed_run(home)
        again, found = timed_run(home)
        held = [{key: a[key] for key in HELD} for a in json.loads(status(home))["assets"]]
    stages = [
        {"asset": a["asset"], "counts": a["counts"], "seconds": round(a["seconds"], 1)}
        for a in made["assets"]
    ]
    figures = {
        "seconds_first": round(first, 1),
        "seconds_again": round(again, 1),
        "again_over_first": round(again / first, 3),
        "reused_again": all(a["reused"] for a in found["assets"]),
        "conserved": made["conserved"],
        "stages": stages,
        "evaluation": made["figures"][EVALUATION],
        "losses": made["losses"],
        "held": held,
    }
    print_table(figures)
    write_result("demo", figures, PACKAGES)


def timed_run(home: str) -> tuple[float, dict[str, Any]]:
    """Run the demo recipe in a home, and return the wall-clock seconds and the parsed JSON output."""
    start = time.monotonic()
    out = nextscale("run", "--recipe", "demo", "--home", home, "--json")
    return time.monotonic() - start, json.loads(out)


def status(home: str) -> str:
    """Return the output of `nextscale status --json` for a home, as unparsed text."""
    return nextscale("status", "--home", home, "--json")


def nextscale(*arguments: str) -> str:
    """Run `nextscale` from this script's Python environment, and return its standard output."""
    command = Path(sys.executable).parent / "nextscale"
    done = subprocess.run([command, *arguments], stdout=subprocess.PIPE, text=True, check=True)
    return done.stdout


def print_table(figures: dict[str, Any]) -> None:
    """Print each stage's record counts and seconds, followed by the total seconds of both runs."""
    for stage in figures["stages"]:
        counts = stage["counts"]
        records = f"{counts['total']:>7} in {counts['kept']:>7} kept"
        print(f"{stage['asset']:<40} {records} {stage['seconds']:>7} s")
    print(f"first {figures['seconds_first']} s, again {figures['seconds_again']} s")


if __name__ == "__main__":
    main()
