"""Calibrate the rates that `nextscale plan` uses, or compare its estimates with runs that it has not seen.

    python -m bench.orchestration.plan rates  # three short synthetic runs -> jobs/plan/estimate/rates.json
    python -m bench.orchestration.plan demo [--home HOME]
    python -m bench.orchestration.plan folder --pictures FOLDER [--home HOME] [--set KEY=VALUE]

The machine must be idle. A home that you name must be empty, and is kept afterwards.
"""

from __future__ import annotations

import argparse
import json
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory

import numpy as np
from scipy.optimize import nnls

from bench.harness import hardware, write_result
from bench.orchestration.demo import PACKAGES, nextscale
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.ingest.sources.discover import raw_asset
from nextscale.jobs.plan.estimate.rates import RATES, Rate, Rates
from nextscale.jobs.plan.estimate.sources import survey
from nextscale.jobs.plan.estimate.work import Work
from nextscale.pipelines.cli.plan import recipe_work
from nextscale.pipelines.workspace.recipes.drafting import draft

STAGE = "level: demo, steps: 1, learning_rate: 1e-5, packing: {max_tokens: 320}"
SHORT = [
    "seed=1",
    *(f"tokenizer.{name}.steps=1" for name in ("semantic", "pixel", "joint", "decoder")),
    "tokenizer.min_codebook_use=0.01",
    f"stages={{two: {{{STAGE}, workers: 2, start_from: builtin/transformer}}, one: {{{STAGE}, workers: 1}}}}",
    "reinforcement.steps=1",
    "evaluation={stages: [one], prompts: 2}",
    "benchmarks.scenes.limit=1",
]
READ = "curation.understanding.text_rich={}"
CURATION = "t2i/*,understanding/*,edit/*,subject/*,video/*,text/*,thinking/*"


def sources(size: int, **counts: int) -> list[str]:
    """Return recipe overrides that give each named family one shard of synthetic records per CPU core.

    `counts` gives each family's records per shard, and `size` the side of the images in pixels.
    """
    cores = hardware()["cores"]
    sizes = [f"sources.{name}.size={size}" for name in counts if name != "text"]
    each = [f"sources.{name}.shard_records={count}" for name, count in counts.items()]
    return [*sizes, *each, *(f"sources.{name}.count={count * cores}" for name, count in counts.items())]


RUNS = [
    ("*", [*sources(64, t2i=12, edit=12, subject=12, video=4, text=10), READ]),
    (CURATION, [*sources(384, t2i=50, edit=30, subject=50, video=4, text=100), READ]),
    (f"{CURATION},packs/one", sources(64, t2i=2000, edit=500, subject=500, video=40, text=2000)),
]
"""The asset selection and overrides of the three calibration runs: almost no data, large and many records."""


@dataclass(frozen=True)
class Seen:
    """The measurements of an asset in a calibration run: records read and kept, seconds, and output size."""

    records: float
    kept: int
    seconds: float
    bytes: int
    """The total size of the asset's output files, excluding tars."""


def measure_rates() -> None:
    """Run the three calibration runs, fit each job's rate to them, and write `rates.json`."""
    recipes, runs = [], []
    for selection, settings in RUNS:
        with TemporaryDirectory() as home:
            recipe = draft(home, "demo", [*SHORT, *settings]).recipe
            made = nextscale("run", "--select", selection, *options("demo", home, [*SHORT, *settings]))
            outputs = {one["asset"]: one for one in json.loads(made)["assets"]}
            kept = {raw_asset(name): survey(recipe, name).count for name in recipe.sources.given()}
            kept |= {key: one["counts"]["kept"] for key, one in outputs.items()}
            steps = {work.step.key: work.step for work in recipe_work(recipe, Rates())}
            run = {}
            for key, one in outputs.items():
                size = sum(f.bytes for f in read_manifest(one["folder"]).files if not f.path.endswith(".tar"))
                read = sum(kept[name] for name in steps[key].inputs)
                run[key] = Seen(read, one["counts"]["kept"], one["seconds"], size)
        shares = {steps[key].job: Rate(kept=one.kept / (one.records or 1)) for key, one in run.items()}
        recipes.append([work for work in recipe_work(recipe, Rates(jobs=shares)) if work.step.key in run])
        runs.append(run)
    jobs = defaultdict(list)
    for works, run in zip(recipes, runs, strict=True):
        for work in works:
            if work.step.key != "training/two":
                jobs[work.step.job].append((work, run[work.step.key]))
    rates = Rates(
        machine="{processor}, {cores} cores, with synthetic data".format(**hardware()),
        workers_start=round(runs[0]["training/two"].seconds - runs[0]["training/one"].seconds, 1),
        jobs={job: fit(points) for job, points in sorted(jobs.items())},
    )
    RATES.write_text(rates.model_dump_json(indent=1, exclude_defaults=True) + "\n")


def fit(points: list[tuple[Work, Seen]]) -> Rate:
    """Fit a job's start-up time and its seconds per record and per megapixel, by non-negative least squares.

    The estimated time of the job's neural networks is subtracted first. A training job, or a job with only
    one measurement, gets only a start-up time.
    """
    terms, seconds = [], []
    for work, seen in points:
        cores = min(work.workers, hardware()["cores"])
        terms.append([1, work.records / cores, work.megapixels / cores])
        seconds.append(max(0, seen.seconds - sum(n * one.core_seconds for n, one in work.passes) / cores))
    work, seen = max(points, key=lambda point: point[0].records)
    if work.is_training or len(points) == 1:
        return Rate(start=round(mean(seconds), 1))
    known = min(3, len(points))  # Fit no more unknowns than there are runs.
    found = dict(
        zip(
            ("start", "per_record", "per_megapixel"),
            nnls(np.array(terms)[:, :known], seconds)[0],
            strict=False,
        )
    )
    found |= {"kept": seen.kept / (seen.records or 1), "bytes": seen.bytes / (work.records or 1)}
    return Rate(**{name: float(f"{value:.3g}") for name, value in found.items()})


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
    """Calibrate the rates, or compare a plan with a real run, depending on the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("what", nargs="?", default="demo", choices=("rates", "demo", "folder"))
    parser.add_argument("--pictures")
    parser.add_argument("--home")
    parser.add_argument("--set", action="append", default=[])
    given = parser.parse_args()
    if given.what == "rates":
        measure_rates()
        return
    with TemporaryDirectory() as home:
        compare(given.what, given.home or home, given.set, given.pictures)


if __name__ == "__main__":
    main()
