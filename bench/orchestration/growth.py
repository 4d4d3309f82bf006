"""Measure how the CPU time of each step up to the packs grows from 100,000 to a million records in one drop.

    OMP_NUM_THREADS=1 python -m bench.orchestration.growth WORK [--records N N] [--steps KEY ...]

The real jobs and checks of the recipe `one-node` run in one process, on the data of `bench.data.drop_data`.
A step's time has three parts: its job, the work units of searches and of packing, and its checks. The units
that decode images or run networks are replaced by stand-ins, whose time does not count. They handle one shard
each, so their time is linear. The search for altered copies is off.

The speed of a shared host varies by more than the margin of the goal. Both sizes therefore run at the same
time, in two processes, and the smaller is repeated for as long as the larger takes. Its
repeats reuse their memory, while the larger must get new pages from the kernel, so the results also have the
growth without the kernel's time.

WORK keeps the outputs and each finished measurement, and needs 15 GB. A run with the default
sizes writes the results file and the `large_drops` of `rates.json`, and fails if a step's time grows more
than 12 times.
"""

from __future__ import annotations

import argparse
import pickle
import resource
import shutil
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from multiprocessing import Manager
from pathlib import Path
from statistics import fmean
from threading import Event
from typing import Any
from unittest.mock import patch

import numpy as np
import numpy.typing as npt
from tests.jobs.support import publish_tokenizer
from tests.unfitted import draft

from bench.data import drop_data
from bench.harness import kept, write_result
from nextscale.assets.checks import Context, Published
from nextscale.assets.graph import job_assets
from nextscale.infra.job import JobSpec, load_job
from nextscale.infra.outputs.manifest import Output, digest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime import units
from nextscale.jobs.common.runtime.unit_worker import Outcome, Unit, run_unit
from nextscale.jobs.pack.steps import Steps
from nextscale.jobs.plan.estimate import rates
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.tokenize.extract import run as extract

SIZES, MAX_GROWTH = (100_000, 1_000_000), 12
_WARM_UP = 1000
_PARTS = "job", "units", "checks"

_SETTINGS = [
    "sources.t2i={kind: scenes, count: 1}",
    "sources.text={kind: jsonl, uri: texts.jsonl}",
    "curation.t2i.altered_copies=null",
    "tokens.only_used=false",
    "tokens.device=cpu",
    "model={pretrained: null, preset: tiny, text_tokenizer: builtin}",
]
_SELECTING = [
    f"curation.t2i.selection.min_similarity={drop_data.SIMILARITY}",
    "curation.t2i.main_subject={}",
    "curation.t2i.embedding={}",
]

STEPS: dict[str, Callable[..., Any] | None] = {
    "t2i/scored": drop_data.score_images,
    "t2i/score_unlicensed": drop_data.call_plugin,
    "t2i/filtered": None,
    "t2i/topics": None,
    "t2i/balanced": None,
    "t2i/deduplicated": None,
    "tokens/t2i": drop_data.extract_tokens,
    "packs/alignment": None,
    "text/filtered": None,
    "t2i/selected": None,
    "t2i/typical": None,
    "t2i/captioned": drop_data.write_tar,
}
"""The measured steps with the stand-ins for their units."""


def _prepare_input(home: Path, key: str, records: int, reader: str) -> str:
    """Return the folder of an input of the step `reader`. Unless an earlier step builds it, it is made up."""
    is_built = key in [*STEPS][: [*STEPS].index(reader)]
    folder = home / "curated" / key / ("own" if is_built else "made-up")
    if not (folder / "manifest.parquet").exists():
        if key == "tokenizer/joint":
            return str(publish_tokenizer(folder))
        assert not is_built, f"{key} must run first"
        spec = JobSpec[Any](
            asset=key, partition="t2i-0000", fingerprint="", output=str(folder), settings=None
        )
        drop_data.write_input(spec, records)
    return str(folder)


def _read_clocks() -> npt.NDArray[np.float64]:
    """Return the CPU seconds of this process, and the part of them that the kernel has used."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return np.array([usage.ru_utime + usage.ru_stime, usage.ru_stime])


def measure_step(home: Path, recipe: Recipe, key: str, records: int) -> dict[str, Any]:
    """Build and check one output, and return the CPU seconds, the counts and hashes to compare commits by."""
    asset = next(one for one in job_assets(recipe) if one.key == key)
    partition = {"none": None, "drop_level": "t2i-0001|256"}.get(asset.partitioning, "t2i-0001")
    keys = (*asset.inputs, key) if asset.earlier_drops else asset.inputs
    inputs = {one: [_prepare_input(home, one, records, key)] for one in keys}
    folder, settings = home / "curated" / key / "own", asset.settings(recipe, partition)
    for old in (folder, home / "cache"):
        shutil.rmtree(old, ignore_errors=True)
    names: Any = {"asset": key, "partition": partition, "fingerprint": "", "cache": str(home / "cache")}
    spec = JobSpec[Any](**names, inputs=inputs, output=str(folder), settings=settings)
    seconds, stand_in, job = defaultdict[str, Any](partial(np.zeros, 2)), STEPS[key], load_job(asset.job)

    def run_here(output: Output, pending: Sequence[Unit[Any]], work: Any, *_: object) -> Iterator[Any]:
        for unit in pending:
            pickle.dumps(unit)  # A job pays for sending its units.
            start = _read_clocks()
            outcome: Outcome = run_unit(unit, output, partial(stand_in, spec) if stand_in else work)
            seconds["stand_ins" if stand_in else "units"] += _read_clocks() - start
            yield unit, outcome

    def time_packing_step(*arguments: Any, do: Any = Steps.do) -> Any:
        """Count a step's only unit as a unit too. It runs in the job's process, but not with more data."""
        start, receipts = _read_clocks(), do(*arguments)
        seconds["units"] += _read_clocks() - start if len(receipts) == 1 else 0
        return receipts

    with ExitStack() as patches:
        patches.enter_context(patch.object(units, "_outcomes", run_here))
        patches.enter_context(patch.object(Steps, "do", time_packing_step))
        # These two need a real tokenizer and real images, and take a fixed time.
        patches.enter_context(patch.object(extract, "_check", lambda _: {"text_vocabulary": 256}))
        patches.enter_context(patch.object(extract, "decoded_back", lambda *_: {}))
        start = _read_clocks()
        manifest = job(spec, SilentReporter())
        seconds["job"] = _read_clocks() - start - sum(seconds.values())
    context = Context(recipe, asset, lambda: iter(()))
    output = Published(spec.output, manifest, inputs, settings, asset.records_from, context=context)
    start = _read_clocks()
    verdicts = {check.name: check.run(output) for check in asset.checks}
    seconds["checks"] = _read_clocks() - start
    assert all(verdicts[check.name].passed for check in asset.checks if check.blocks), verdicts
    return {
        "cpu_seconds": {name: round(float(seconds[name][0]), 2) for name in _PARTS},
        "system_seconds": round(float(sum(seconds[name][1] for name in _PARTS)), 2),
        "job": asset.job.removeprefix("nextscale.jobs.").removesuffix(":run"),
        "records": manifest.counts.total,
        "rejected": manifest.counts.rejected,
        "hash": manifest.hash[:16],
        "verdicts": digest([one.why for one in verdicts.values()])[:16],
    }


def _measure_warm(work: Path, key: str, records: int, until: Event | None = None) -> dict[str, Any]:
    """Measure a step, and repeat it until an event is set. Return its mean CPU seconds."""
    settings = _SETTINGS + _SELECTING * (key in ("t2i/selected", "t2i/typical"))
    recipe = draft(str(work), "one-node", settings).recipe
    measure_step(work / f"{_WARM_UP}-for-{records}", recipe, key, _WARM_UP)  # This does the imports.
    runs = [measure_step(work / str(records), recipe, key, records)]
    while until and not until.is_set():
        runs.append(measure_step(work / str(records), recipe, key, records))
    seconds = {name: round(fmean(one["cpu_seconds"][name] for one in runs), 2) for name in _PARTS}
    system = round(fmean(one["system_seconds"] for one in runs), 2)
    return runs[0] | {"cpu_seconds": seconds, "system_seconds": system, "runs": len(runs)}


def measure_growth(work: Path, key: str, sizes: Sequence[int]) -> dict[str, Any]:
    """Measure a step at the larger size once, and meanwhile at the smaller size again and again."""
    with Manager() as manager, ProcessPoolExecutor(2) as pool:
        small = pool.submit(_measure_warm, work, key, sizes[0], ended := manager.Event())
        try:
            large = pool.submit(_measure_warm, work, key, sizes[1]).result()
        finally:
            ended.set()
        found = small.result(), large
    first, last = (sum(one["cpu_seconds"].values()) for one in found)
    in_user_mode = (last - found[1]["system_seconds"]) / (first - found[0]["system_seconds"])
    growth = {"growth": round(last / first, 1), "user_growth": round(in_user_mode, 1)}
    return dict(zip(map(str, sizes), found, strict=True)) | growth


def write_rates(figures: dict[str, Any]) -> None:
    """Give `nextscale plan` the time that each further record adds to a job and to its checks."""
    found = {}
    for small, large in ([one[str(size)] for size in SIZES] for one in figures.values()):
        seconds = {
            name: large["cpu_seconds"][name] - small["cpu_seconds"][name] for name in ("job", "checks")
        }
        records = large["records"] - small["records"]
        found[large["job"]] = rates.SerialRate(
            **{name: float(f"{one / records:.3g}") for name, one in seconds.items()}
        )
    updated = rates.read_rates().model_copy(update={"large_drops": found})
    rates.RATES.write_text(updated.model_dump_json(indent=1, exclude_defaults=True) + "\n")


def main(work: Path, records: Sequence[int], steps: Sequence[str]) -> None:
    """Measure each step that WORK lacks, and record all measurements."""
    work, figures = work.absolute(), dict[str, Any]()
    for key in steps:
        name = "-".join([key.replace("/", "-"), *map(str, records)])
        figures[key] = kept(work / "measured", name, partial(measure_growth, work, key, records))
        print(key, figures[key], flush=True)
    if tuple(records) == SIZES:
        write_result("growth", figures, ["numpy", "pyarrow"])
        write_rates(figures)
        if missed := {key: one["growth"] for key, one in figures.items() if one["growth"] > MAX_GROWTH}:
            raise SystemExit(f"These steps grow more than {MAX_GROWTH} times: {missed}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("work", type=Path)
    parser.add_argument("--records", type=int, nargs=2, default=SIZES)
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=list(STEPS), metavar="KEY")
    main(**vars(parser.parse_args()))
