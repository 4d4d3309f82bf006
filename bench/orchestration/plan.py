"""Compare the estimate of `nextscale plan` for a whole recipe with a real run. `costs.py` fits the rates.

    python -m bench.orchestration.plan demo [--home HOME]
    python -m bench.orchestration.plan folder --pictures FOLDER [--home HOME] [--set KEY=VALUE]

The machine must be idle. A home that you name must be empty, and is kept afterwards.
"""

from __future__ import annotations

import argparse
import json
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.harness import write_result
from bench.orchestration.demo import PACKAGES, nextscale


def compare(recipe: str, home: str, changes: list[str], pictures: str | None) -> None:
    """Estimate a recipe with `nextscale plan`, run it, and write the estimated and actual time and storage.

    The run is timed as a whole command, from outside.
    """
    settings = [*changes, *([f"sources.t2i.uri={pictures}"] if pictures else [])]
    planned = json.loads(nextscale("plan", *options(recipe, home, settings)))
    start = time.monotonic()
    made = json.loads(nextscale("run", *options(recipe, home, settings)))["assets"]
    seconds = time.monotonic() - start
    assert not any(one["reused"] for one in made), "the home was not empty"
    assets = [
        {
            "asset": row["asset"],
            "planned": round(row["seconds"], 1),
            "took": round(sum(one["seconds"] for one in made if one["asset"] == row["asset"]), 1),
        }
        for row in planned["assets"]
    ]
    figures = {
        "changes": changes,
        "seconds": {"planned": round(planned["total"]["seconds"]), "took": round(seconds)},
        "planned_over_took": round(planned["total"]["seconds"] / seconds, 2),
        "bytes": {
            "planned": round(planned["total"]["bytes"]),
            "took": sum(file.stat().st_size for file in Path(home).rglob("*") if file.is_file()),
        },
        "assets": assets,
    }
    write_result(f"plan-{recipe}", figures, PACKAGES)


def options(recipe: str, home: str, settings: list[str]) -> list[str]:
    """Return the command-line arguments that `nextscale plan` and `nextscale run` share."""
    return ["--recipe", recipe, "--home", home, "--json", *(f"--set={one}" for one in settings)]


def main() -> None:
    """Compare the plan of the recipe that the command line names with a real run."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("what", nargs="?", default="demo", choices=("demo", "folder"))
    parser.add_argument("--pictures")
    parser.add_argument("--home")
    parser.add_argument("--set", action="append", default=[])
    given = parser.parse_args()
    with TemporaryDirectory() as home:
        compare(given.what, given.home or home, given.set, given.pictures)


if __name__ == "__main__":
    main()
