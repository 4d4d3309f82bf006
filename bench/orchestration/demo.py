"""Time the demo stage by stage in an empty home, in turn with the demo of an earlier commit.

Each command is timed as a whole, from outside. The last home is then run again, with cached outputs. Run
`python -m bench.orchestration.demo` on an idle machine.
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bench.harness import write_result

PACKAGES = ["dagster", "deepspeed", "ray", "torch", "transformers"]
HELD = ("asset", "state", "files", "bytes")
"""The fields reported for each asset in the final home."""
EVALUATION = "evaluation/sft/fixed_prompts"

_ROOT = Path(__file__).parents[2]
_SOURCE_FOLDERS = ("assets", "infra", "jobs", "model", "pipelines", "src")


def main() -> None:
    """Run both demos in turn, and record their times and scores, and the outputs of this checkout's."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("home", nargs="?", help="an empty folder, in which the last run's home is kept")
    parser.add_argument("--against", default="7fcababc", help="the earlier commit; by default release 0.6.0")
    parser.add_argument("--rounds", type=int, default=2, help="the number of runs of each commit")
    options = parser.parse_args()
    runs: dict[str, list[tuple[float, dict[str, Any]]]] = {"earlier": [], "current": []}
    with TemporaryDirectory() as temporary:
        checkouts = {"earlier": export_commit(options.against, Path(temporary, "code")), "current": _ROOT}
        for number in range(1, options.rounds + 1):
            for name, checkout in checkouts.items():
                is_kept = options.home and (name, number) == ("current", options.rounds)
                home = options.home if is_kept else f"{temporary}/{name}-{number}"
                runs[name].append(timed_run(home, checkout))
        again, found = timed_run(home, _ROOT)
        held = [{key: a[key] for key in HELD} for a in json.loads(status(home))["assets"]]
    seconds = {name: [round(one, 1) for one, _ in own] for name, own in runs.items()}
    first, (_, made), (_, earlier) = (
        statistics.mean(seconds["current"]),
        runs["current"][-1],
        runs["earlier"][-1],
    )
    figures = {
        "seconds_first": round(first, 1),
        "seconds_again": round(again, 1),
        "again_over_first": round(again / first, 3),
        "against": options.against,
        "seconds_by_round": seconds,
        "current_over_earlier": round(first / statistics.mean(seconds["earlier"]), 3),
        "scores": {"earlier": read_scores(earlier), "current": read_scores(made)},
        "reused_again": all(a["reused"] for a in found["assets"]),
        "conserved": made["conserved"],
        "stages": [
            {"asset": a["asset"], "counts": a["counts"], "seconds": round(a["seconds"], 1)}
            for a in made["assets"]
        ],
        "evaluation": made["figures"][EVALUATION],
        "losses": made["losses"],
        "held": held,
    }
    print_table(figures)
    write_result("demo", figures, PACKAGES)


def export_commit(commit: str, folder: Path) -> Path:
    """Write the source folders of a commit into a new folder, and return that folder."""
    folder.mkdir()
    archive = subprocess.run(
        ["git", "archive", commit, *_SOURCE_FOLDERS], cwd=_ROOT, capture_output=True, check=True
    )
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    return folder


def timed_run(home: str, checkout: Path) -> tuple[float, dict[str, Any]]:
    """Run a checkout's demo recipe in a home, and return its wall-clock seconds and its JSON output."""
    for name in _SOURCE_FOLDERS:
        compileall.compile_dir(checkout / name, quiet=1)
    start = time.monotonic()
    out = nextscale("run", "--recipe", "demo", "--home", home, "--json", checkout=checkout)
    return time.monotonic() - start, json.loads(out)


def read_scores(result: dict[str, Any]) -> dict[str, float]:
    """Return a run's accuracies on the fixed prompts and on the benchmark, and its last held-out loss."""
    scores = {"training/sft: held-out loss": result["losses"]["training/sft"]["last"]["loss/held_out"]}
    for stage in ("sft", "rl"):
        prompts, benchmark = (f"evaluation/{stage}/{name}" for name in ("fixed_prompts", "scenes"))
        scores[prompts] = result["figures"][prompts]["overall_accuracy"]
        scores[benchmark] = result["figures"][benchmark]["Overall"]
    return scores


def status(home: str) -> str:
    """Return the output of `nextscale status --json` for a home, as unparsed text."""
    return nextscale("status", "--home", home, "--json")


def nextscale(*arguments: str, checkout: Path | None = None) -> str:
    """Run `nextscale` from this script's Python environment, and return its standard output.

    With a `checkout`, the command runs that folder's code instead of the installed code.
    """
    environment = {**os.environ, "PYTHONPATH": str(checkout / "src")} if checkout else None
    command = Path(sys.executable).parent / "nextscale"
    done = subprocess.run(
        [command, *arguments], env=environment, stdout=subprocess.PIPE, text=True, check=True
    )
    return done.stdout


def print_table(figures: dict[str, Any]) -> None:
    """Print each stage's record counts and seconds, followed by the total seconds of both runs."""
    for stage in figures["stages"]:
        counts = stage["counts"]
        records = f"{counts['total']:>7} in {counts['kept']:>7} kept"
        print(f"{stage['asset']:<40} {records} {stage['seconds']:>7} s")
    print(f"first {figures['seconds_first']} s, again {figures['seconds_again']} s")
    print(f"{figures['current_over_earlier']} times as long as {figures['against']}; {figures['scores']}")


if __name__ == "__main__":
    main()
