"""Score curation's decisions on real data: precision, recall and core-seconds, before and after a change.

    python -m bench.scorecard.run PART DATA --before CHECKOUT --peers PYTHON

`PART` is a module of this package, whose docstring describes the folder `DATA` and the planted cases. The
result replaces that part's entry in `scorecard-cpu.json`. With `--split tuning`, it is only printed.
"""

from __future__ import annotations

import argparse
import importlib
import json
import tempfile
from pathlib import Path

from bench.harness import RESULTS, describe_run, write_result
from bench.scorecard.scoring import Setup
from bench.scorecard.table import format_fractions, format_table

PARTS = ("videos", "subjects", "edits", "real_edits", "copies", "pages", "texts")


def main() -> None:
    """Score one part, and store or print its decisions."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("data", type=Path, help="the folder of real data")
    parser.add_argument("--split", choices=("tuning", "reported"), default="reported")
    parser.add_argument("--before", type=Path, help="a checkout of an earlier release, to compare with")
    parser.add_argument("--peers", type=Path, help="the Python of an environment with the other tools")
    parser.add_argument("--work", type=Path, help="a folder that keeps planted data and homes between runs")
    arguments = parser.parse_args()
    checkouts = {"before": arguments.before.resolve()} if arguments.before else {}
    checkouts["after"] = Path(__file__).resolve().parents[2]
    with tempfile.TemporaryDirectory() as scratch:
        work = (arguments.work or Path(scratch)).resolve() / f"{arguments.part}-{arguments.split}"
        work.mkdir(parents=True, exist_ok=True)
        setup = Setup(arguments.data.resolve(), arguments.split, checkouts, work, arguments.peers)
        decisions = importlib.import_module(f"bench.scorecard.{arguments.part}").score(setup)
    if arguments.split == "tuning":
        print(*map(json.dumps, decisions), sep="\n")
        return
    path = RESULTS / "scorecard-cpu.json"
    parts = json.loads(path.read_bytes())["figures"] if path.exists() else {}
    parts[arguments.part] = describe_run() | {"decisions": decisions}
    write_result("scorecard", parts, ["av", "opencv-python-headless", "torch", "transformers"])
    print(*map(format_fractions, decisions), format_table(parts, with_goals=True), sep="\n")


if __name__ == "__main__":
    main()
