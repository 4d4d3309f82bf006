"""Measure the results, time and memory of `nextscale run --recipe unified` on the four kinds of data.

DATA is a folder that `nextscale example-data` has written. The command gets only its four subfolders, and is
timed from outside in an empty home, so run this on an idle machine.

    python -m bench.quality.unified DATA --home HOME --name example
"""

from __future__ import annotations

import argparse
from collections import Counter
from pathlib import Path

from bench.harness import write_result
from bench.quality.folder import PACKAGES, timed_run

FOLDERS = {"t2i": "photos", "edit": "edits", "subject": "subjects", "video": "videos"}


def main() -> None:
    """Run the recipe once, and write its times, record counts and evaluations to the result file."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path)
    parser.add_argument("--home", type=Path, required=True, help="an empty one, which is kept")
    parser.add_argument("--name", required=True, help="the name of the data, for the result file")
    options = parser.parse_args()
    if options.home.exists() and any(options.home.iterdir()):
        parser.error(f"{options.home} is not empty, so its run would reuse results")
    sources = [
        f"--set=sources.{family}.uri={options.data.resolve() / name}" for family, name in FOLDERS.items()
    ]
    figures = timed_run(["--recipe", "unified", "--home", str(options.home), *sources])
    parts = Counter[str]()
    for one in figures["assets"]:
        kind = one["asset"].partition("/")[0]
        parts[one["asset"] if kind == "training" else kind] += round(one["seconds"])
    parts["start and Dagster"] = figures["seconds_in_all"] - parts.total()
    write_result(f"unified-run-{options.name}", figures | {"seconds_by_part": dict(parts)}, PACKAGES)


if __name__ == "__main__":
    main()
