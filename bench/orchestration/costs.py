"""Measure what each asset costs, fit the rates of `nextscale plan`, and check its estimates on other data.

    python -m bench.orchestration.costs measure WORK --small PHOTOS --large PHOTOS  # -> costs-cpu.json
    python -m bench.orchestration.costs fit WORK --small PHOTOS --large PHOTOS      # -> rates.json
    python -m bench.orchestration.costs check WORK --small PHOTOS --large PHOTOS    # -> costs-check-cpu.json

`--small` is a folder of JPEG photos of about 0.04 megapixels, and `--large` one of 0.3 megapixels or more.
The folder WORK keeps the photo sets and each finished run's measurements. The machine must be idle.
`photo_runs.py` describes the stand-ins for the networks.
"""

from __future__ import annotations

import argparse
import json
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from bench.harness import hardware, kept, write_result
from bench.orchestration import family_runs
from bench.orchestration.demo import PACKAGES, nextscale
from bench.orchestration.photo_runs import SELECTION, list_settings, measure_run, start_stand_ins
from bench.orchestration.photo_sets import PhotoSet, build_set
from bench.orchestration.rate_fit import Point, fit_rates
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.plan.estimate.rates import RATES, Rate, Rates, read_rates
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.work_estimate import recipe_work

_CROP = "curate.t2i.caption+crop"
_MIN_SHARE, _MAX_TIME_RATIO, _MAX_BYTES_RATIO = 0.05, 2, 1.3

REAL_DINO = {"curation.t2i.main_subject.encoder": "facebook/dinov2-small"}
REAL_AUTOENCODER = {"tokenizer.autoencoder": "stabilityai/sd-vae-ft-mse"}
_NO_CROPS = {"curation.t2i.main_subject.crop": False}  # The stand-in finds no subjects.
_PLAIN = _NO_CROPS | {"curation.t2i.altered_copies": None}
_LARGE_SHARDS = {
    "sources.t2i.shard_records": 1000,
    "levels.small.schedule": [1, 2],
    "levels.large.schedule": [1, 2, 4],
}


class Run(NamedTuple):
    """A set of photos, and the recipe overrides for its run."""

    photos: PhotoSet
    settings: Mapping[str, Any]


FITTED = {
    "small_256": Run(PhotoSet(256, (0.02, 0.06)), _NO_CROPS),
    "small_2000": Run(PhotoSet(2000, (0.02, 0.06)), _NO_CROPS),
    "large_300": Run(PhotoSet(300, (6, 12)), _NO_CROPS),
    "real_small": Run(PhotoSet(600, (0.02, 0.06)), REAL_DINO),
    "real_large": Run(PhotoSet(106, (0.3, 4.5)), REAL_DINO),
    "captioned_400": Run(PhotoSet(400, (0.8, 1.6), True, 97), _PLAIN),
    "captioned_1500": Run(PhotoSet(1500, (0.02, 0.06), True), _PLAIN | {"tokens.views.count": 18}),
    "large_shards": Run(PhotoSet(6000, (0.02, 0.06), True), _PLAIN | _LARGE_SHARDS),
    "small_20000": Run(PhotoSet(20_000, (0.02, 0.06)), _NO_CROPS),
}
CHECKED = {
    "web_3000": Run(PhotoSet(3000, (0.3, 0.7), quality=85), REAL_DINO),
    "captioned_700": Run(PhotoSet(700, (2, 4), True), REAL_DINO),
    "phone_150": Run(PhotoSet(150, (12, 16)), REAL_DINO),
    "published_160": Run(PhotoSet(160, (0.08, 0.2)), REAL_DINO | REAL_AUTOENCODER),
}
"""The runs that the rates are not fitted to. They have other sizes and counts, and published networks."""


class Bench:
    """The runs in one work folder."""

    def __init__(self, work: Path, small: Path, large: Path, stand_ins: dict[str, Any]) -> None:
        self._work, self._small, self._large, self._stand_ins = work, small, large, stand_ins

    def list_arguments(self, name: str) -> tuple[str, str | None, list[str]]:
        """Prepare a run's data, and return its recipe, its `--fit` and its overrides."""
        if name in family_runs.RUNS:
            return (
                str(family_runs.RECIPE),
                None,
                family_runs.list_settings(family_runs.RUNS[name], self._work),
            )
        photos, own = (FITTED | CHECKED)[name]
        build_set(self._work / name, photos, self._small, self._large)
        return (
            "unified-scratch",
            "128",
            list_settings(self._work / name, photos.count, {**self._stand_ins, **own}),
        )

    def list_options(self, name: str) -> list[str]:
        """Return the options that `nextscale plan` and `nextscale run` share."""
        recipe, fit, settings = self.list_arguments(name)
        options = [f"--recipe={recipe}", f"--home={self._work}/home", *(f"--set={one}" for one in settings)]
        return options + [f"--fit={fit}"] * bool(fit)

    def measure(self, name: str) -> dict[str, Any]:
        """Return the measurements of a run, which is made unless the work folder has them."""

        def run() -> dict[str, Any]:
            shutil.rmtree(home := self._work / "home", ignore_errors=True)
            selection = family_runs.RUNS[name].selection if name in family_runs.RUNS else SELECTION
            measured = measure_run(self.list_options(name), home, selection)
            if name not in family_runs.RUNS:
                typical = (read_manifest(str(one)) for one in home.glob("curated/t2i/typical/*/*"))
                measured["cropped"] = sum(one.metadata["cropped"] for one in typical)
                measured["source_bytes"] = sum(one.stat().st_size for one in (self._work / name).iterdir())
                measured["real_photos"] = int((self._work / f"{name}.real").read_text())
            shutil.rmtree(home)
            return measured

        result: dict[str, Any] = kept(self._work / "measured", name, run)
        return result

    def list_points(self, name: str, growth: float) -> list[Point]:
        """Return the work of each asset of a run, with the run's own keep rates, beside its measurements."""
        measured, (recipe, fit, settings) = self.measure(name), self.list_arguments(name)
        rows, home = measured["assets"], str(self._work / "home")
        resolved = draft_with_fit(home, recipe, settings, fit).recipe
        free = {}
        for work in (one for one in recipe_work(resolved, Rates()) if one.step.key in rows):
            if any(key.startswith("raw/") for key in work.step.inputs):  # A video gives several clips.
                rows[work.step.key]["records"] = work.inputs
            free[work.step.job] = Rate(
                kept=rows[work.step.key]["kept"] / (rows[work.step.key]["records"] or 1)
            )
        free[_CROP] = Rate(kept=measured.get("cropped", 0) / rows["t2i/captioned"]["records"], growth=growth)
        works = recipe_work(resolved, Rates(jobs=free))
        return [Point(one, rows[one.step.key]) for one in works if one.step.key in rows]


def record_costs(bench: Bench) -> None:
    """Measure the fitted photo runs, and write them with their growth from 2,000 to 20,000 photos."""
    runs = {name: bench.measure(name) for name in FITTED}
    few, many = runs["small_2000"], runs["small_20000"]
    growth = {
        key: {name: round(row[name] / few["assets"][key][name], 1) for name in ("seconds", "core_seconds")}
        for key, row in many["assets"].items()
    }
    memory = round(many["driver_mib"] / few["driver_mib"], 2)
    write_result("costs", {"runs": runs, "growth": growth, "growth_of_driver_memory": memory}, PACKAGES)


def write_rates(bench: Bench) -> None:
    """Fit all rates and write `rates.json`. A job that the photo runs lack is fitted to the family runs."""
    cores, real = hardware()["cores"], [bench.measure(name) for name in ("real_small", "real_large")]
    cropped = [one["cropped"] / one["assets"]["t2i/captioned"]["records"] for one in real]
    # The large photos show the effect of cropping best, because their tars have little else.
    growth = 1 + (real[1]["assets"]["t2i/captioned"]["bytes"] / real[1]["source_bytes"] - 1) / cropped[1]
    photos = fit_rates([one for name in FITTED for one in bench.list_points(name, growth)], cores)
    photos[_CROP] = photos[_CROP].model_copy(
        update={"kept": round(sum(cropped) / 2, 2), "growth": round(growth, 2)}
    )
    points = [one for name in family_runs.RUNS for one in bench.list_points(name, growth)]
    others = [one for one in points if one.work.step.key != "training/two"]
    trainings = bench.measure("scenes_few")["assets"]
    rates = Rates(
        machine="{processor}, {cores} cores".format(**hardware()),
        workers_start=round(trainings["training/two"]["seconds"] - trainings["training/one"]["seconds"], 1),
        large_drops=read_rates().large_drops,
        jobs=dict(sorted((fit_rates(others, cores, ("per_record", "per_megapixel")) | photos).items())),
    )
    RATES.write_text(rates.model_dump_json(indent=1, exclude_defaults=True) + "\n")


def check_plans(bench: Bench) -> None:
    """Plan and run the checked sets. Print and write the planned and measured CPU time and bytes."""
    figures = {}
    for name in CHECKED:
        measured = bench.measure(name)
        planned = json.loads(nextscale("plan", "--json", *bench.list_options(name)))["assets"]
        rows = measured.pop("assets")
        assets = {
            one["asset"]: {
                "core_seconds": _compare(one["cpu_hours"] * 3600, rows, one["asset"], "core_seconds"),
                "bytes": _compare(one["bytes"], rows, one["asset"], "bytes"),
            }
            for one in planned
            if one["asset"] in rows
        }
        figures[name] = measured | {"assets": assets}
    print(f"{'set':16}{'asset':24}{'':14}{'planned':>14}{'measured':>14}{'share':>7}{'ratio':>7}")
    for name, run in figures.items():
        for key, asset in run["assets"].items():
            for what, limit in (("core_seconds", _MAX_TIME_RATIO), ("bytes", _MAX_BYTES_RATIO)):
                if (one := asset[what])["share"] >= _MIN_SHARE:
                    numbers = "{planned:14,.0f}{measured:14,.0f}{share:7.0%}{ratio:7.2f}".format(**one)
                    verdict = "" if 1 / limit <= one["ratio"] <= limit else "  MISSED"
                    print(f"{name:16}{key:24}{what:14}{numbers}{verdict}")
    write_result("costs-check", figures, PACKAGES)


def _compare(
    planned: float, rows: Mapping[str, Mapping[str, float]], key: str, what: str
) -> dict[str, float]:
    """Return an asset's planned and measured amounts. Its share of the run counts the larger of them."""
    measured, total = rows[key][what], sum(row[what] for row in rows.values())
    share, ratio = max(planned, measured) / total, planned / measured
    return {
        "planned": round(planned, 1),
        "measured": measured,
        "share": round(share, 3),
        "ratio": round(ratio, 2),
    }


def main() -> None:
    """Run the step that the command line names."""
    steps = {"measure": record_costs, "fit": write_rates, "check": check_plans}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("step", choices=steps)
    parser.add_argument("work", type=Path)
    parser.add_argument("--small", type=Path, required=True)
    parser.add_argument("--large", type=Path, required=True)
    given = parser.parse_args()
    (work := given.work.absolute()).mkdir(parents=True, exist_ok=True)
    with start_stand_ins(work) as stand_ins:
        steps[given.step](Bench(work, given.small, given.large, stand_ins))


if __name__ == "__main__":
    main()
