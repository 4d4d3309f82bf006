"""Compare the time and peak memory of the recipes `demo` and `unified` with those of an earlier commit.

DATA is a folder that `nextscale example-data` has written. Each recipe runs once with each version, in turn
and in an empty home, so run this on an idle machine with the models already downloaded. FOLDER keeps the
homes and the finished measurements, so an interrupted benchmark resumes.

    python -m bench.orchestration.two_cores DATA FOLDER
"""

from __future__ import annotations

import argparse
import compileall
import shutil
from functools import partial
from pathlib import Path
from typing import Any

from bench.harness import kept, write_result
from bench.orchestration.demo import export_commit
from bench.quality.folder import PACKAGES, timed_run
from bench.quality.unified import FOLDERS

_RECORDED = ("seconds_in_all", "cpu_seconds", "peak_gb", "conserved")


def main() -> None:
    """Run both recipes with both versions, and record the times, the memory and the ratios of the times."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--against", default="7fcababc", help="the earlier commit; by default release 0.6.0")
    options = parser.parse_args()
    options.folder.mkdir(parents=True, exist_ok=True)
    shutil.rmtree(options.folder / "code", ignore_errors=True)
    checkouts = {
        "earlier": export_commit(options.against, options.folder.resolve() / "code"),
        "current": Path(__file__).parents[2],
    }
    sources = [f"--set=sources.{one}.uri={options.data.resolve() / name}" for one, name in FOLDERS.items()]
    figures: dict[str, Any] = {"against": options.against}
    for recipe, settings in (("unified", sources), ("demo", [])):
        runs = {}
        for version, checkout in checkouts.items():
            name = f"{recipe}-{version}"
            run = partial(run_recipe, ["--recipe", recipe, *settings], options.folder / name, checkout)
            runs[version] = {key: kept(options.folder, name, run)[key] for key in _RECORDED}
        ratio = runs["current"]["seconds_in_all"] / runs["earlier"]["seconds_in_all"]
        figures[recipe] = runs | {"current_over_earlier": round(ratio, 3)}
    write_result("two-cores", figures, PACKAGES)


def run_recipe(arguments: list[str], home: Path, checkout: Path) -> dict[str, Any]:
    """Run a recipe with a checkout's code in an emptied home, and return the figures of `timed_run`."""
    shutil.rmtree(home, ignore_errors=True)
    for name in ("assets", "infra", "jobs", "model", "pipelines", "src"):
        compileall.compile_dir(checkout / name, quiet=1)
    return timed_run([*arguments, "--home", str(home)], checkout)


if __name__ == "__main__":
    main()
