"""Compare the time to list a large folder with the time that an earlier commit takes, in the same run.

    python -m bench.curation.listing [COMMIT]

One folder has only classes, and the other has `train`, `val` and `test` above them. Each listing is a
discovery in a new home and a new process, and the two commits take turns.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import Annotated

import typer

from bench.harness import write_result

_ROOT = Path(__file__).parents[2]
_SPLITS = ("train",) * 8 + ("val", "test")
_CLASSES = 100
_BEFORE_SPLITS = "67f28601"

# The program also runs on an earlier commit, which may have these modules in other packages.
_PROGRAM = """
import sys, time
import nextscale
try:
    from nextscale.pipelines.workspace.recipes.reading import read_recipe
    from nextscale.jobs.ingest.sources.discover import discover
except ModuleNotFoundError:
    from nextscale.jobs.recipe import read_recipe
    from nextscale.jobs.sources.discover import discover

code, data, home = sys.argv[1:]
assert nextscale.__file__.startswith(code), nextscale.__file__
recipe = read_recipe(f"{code}/pipelines/recipes/photos.yaml", [f"sources.t2i.uri={data}"])
start = time.process_time()
discover(recipe, home)
print(time.process_time() - start)
"""


def main(
    commit: Annotated[str, typer.Argument()] = _BEFORE_SPLITS, files: int = 200_000, rounds: int = 3
) -> None:
    """Write the median CPU seconds of both commits for each layout, and their ratio."""
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        (work / "before").mkdir()
        archive = subprocess.run(["git", "archive", commit], cwd=_ROOT, capture_output=True, check=True)
        subprocess.run(["tar", "-x", "-C", work / "before"], input=archive.stdout, check=True)
        layouts = {}
        for layout in ("classes", "splits"):
            _write_files(work / layout, files, has_splits=layout == "splits")
            seconds: dict[str, list[float]] = {"before": [], "now": []}
            for number in range(rounds):
                for side, code in (("before", work / "before"), ("now", _ROOT)):
                    seconds[side].append(_time_listing(code, work / layout, work / f"{layout}{side}{number}"))
            layouts[layout] = {
                "cpu_seconds": seconds,
                "ratio": median(seconds["now"]) / median(seconds["before"]),
            }
    write_result("listing", {"before": commit, "files": files, "layouts": layouts}, ["pyarrow"])


def _write_files(folder: Path, count: int, *, has_splits: bool) -> None:
    """Write files with the names of photos. A listing does not decode them."""
    for number in range(count):
        split = _SPLITS[number // _CLASSES % len(_SPLITS)] if has_splits else ""
        path = folder / split / f"kind{number % _CLASSES}" / f"{number:07d}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"%d" % number)


def _time_listing(code: Path, data: Path, home: Path) -> float:
    environment = os.environ | {"PYTHONPATH": str(code / "src")}
    command = [sys.executable, "-c", _PROGRAM, str(code), str(data), str(home)]
    done = subprocess.run(command, cwd=data.parent, env=environment, stdout=subprocess.PIPE, check=True)
    return round(float(done.stdout), 2)


if __name__ == "__main__":
    typer.run(main)
