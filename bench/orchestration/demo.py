"""Time the demo in an empty home for several seeds, and record its scores, its controls and its warnings.

    python -m bench.orchestration.demo [FOLDER] [--seeds 0 1 2]

Each command is timed as a whole, from outside, so run this on an idle machine. The homes stay in FOLDER,
where `bench.quality.demo_stages` can go on from the first.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory
from typing import Any

from bench.harness import write_result
from nextscale.jobs.generate.generator import load_generator

PACKAGES = ["dagster", "deepspeed", "ray", "torch", "transformers"]
TASKS = "evaluation/sft/tasks"

_COMMAND = Path(sys.executable).parent / "nextscale"


def main() -> None:
    """Run the demo once for each seed, and write the results file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", nargs="?", help="an empty folder, in which the homes are kept")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2], help="the recipe's seeds")
    options = parser.parse_args()
    with TemporaryDirectory() as temporary:
        folder = Path(options.folder or temporary)
        runs = {str(seed): measure_demo(str(folder / f"seed-{seed}"), seed) for seed in options.seeds}
    write_result("demo", {"seeds": runs}, PACKAGES)


def measure_demo(home: str, seed: int) -> dict[str, Any]:
    """Run the demo in a new home and then again, and return the times, warnings, counts and scores."""
    start = time.monotonic()
    command = [str(_COMMAND), "demo", "--home", home, "--set", f"seed={seed}"]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=True)
    middle = time.monotonic()
    again = json.loads(nextscale("run", "--home", home, "--json"))
    seconds_again = time.monotonic() - middle
    print(done.stdout, flush=True)
    return {
        "seconds": round(middle - start, 1),
        "seconds_again": round(seconds_again, 1),
        "reused_again": all(one["reused"] for one in again["assets"]),
        "conserved": again["conserved"],
        "warnings": [line for line in done.stdout.splitlines() if "warning" in line.lower()],
        "rejected": {one["asset"]: one["counts"]["rejected"] for one in again["assets"]},
        "losses": again["losses"],
        "tasks": again["figures"][TASKS]["tasks"],
        "shuffled_instructions": score_shuffled_instructions(home),
    }


def score_shuffled_instructions(home: str) -> dict[str, float]:
    """Return the accuracy of each task with an image and a text, if every test gets the next test's text."""
    # These imports are slow, and other benchmarks need only this module's helpers.
    from nextscale import Project
    from nextscale.jobs.evaluate.tasks.solve import solve_examples
    from nextscale.jobs.sample_data.scenes.one_shape_tasks import list_tasks
    from nextscale.jobs.sample_data.scenes.tasks import TEST_SEED
    from nextscale.pipelines.workspace.home import resume

    recipe, folders = resume(home).recipe, {one.asset: str(one.folder) for one in Project(home=home).status()}
    assert recipe.task_evaluation is not None
    parts = folders["training/sft"], folders["tokenizer/decoder"]
    generator, scores = load_generator(*parts, recipe.levels["demo"], recipe.model.text_tokenizer), {}
    for task in list_tasks():
        tests = task.make_examples(TEST_SEED, recipe.task_evaluation.examples)
        if len(tests[0].request) > 1:
            pairs = zip(tests, [*tests[1:], tests[0]], strict=True)
            shuffled = [replace(other.with_image_of(one), check=one.check) for one, other in pairs]
            results = solve_examples(generator, shuffled, recipe.evaluation.sampling)
            scores[task.name] = fmean(one.check(result) for one, result in zip(tests, results, strict=True))
    return scores


def status(home: str) -> str:
    """Return the output of `nextscale status --json` for a home, as unparsed text."""
    return nextscale("status", "--home", home, "--json")


def nextscale(*arguments: str, checkout: Path | None = None) -> str:
    """Run `nextscale` from this script's Python environment, and return its standard output.

    With a `checkout`, the command runs that folder's code instead of the installed code.
    """
    environment = {**os.environ, "PYTHONPATH": str(checkout / "src")} if checkout else None
    done = subprocess.run(
        [_COMMAND, *arguments], env=environment, stdout=subprocess.PIPE, text=True, check=True
    )
    return done.stdout


if __name__ == "__main__":
    main()
