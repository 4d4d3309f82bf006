"""Measure the throughput gained by sequence packing, and the speed and memory of planning the packs.

All packers get the same documents: the mix of the paper's 512-level pretraining (its table 2), which
`pack_mix.py` describes. The script simulates a training on 1,024 ranks, in which every step waits for its
most expensive pack. The results are shown beside the measured throughput in the paper's table 3:

    python -m bench.tokens.pack [--captions FOLDER_OR_FILE] [--documents 4000000] [--ranks 1024]
        [--attention-cost 2]

Planning then runs on Ray as in the real job, over token files that hold document lengths but no tokens. The
script measures the rows per second from reading the files to the finished catalogue, and the total memory of
all processes. With `--rows`, only this part runs, on that many rows, and it writes a separate result file:

    python -m bench.tokens.pack --rows 100000000 [--folder SCRATCH]
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import tempfile
import time
from collections.abc import Mapping
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from bench.harness import seconds_in_turn, write_result
from bench.tokens.memory import run_watched
from bench.tokens.pack_mix import ETA, VOLUMES, Mix, cost_of, read_captions, write_token_files
from nextscale.infra.job import Resources
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.pack.compare import PackerFigures, compare, step_figures
from nextscale.jobs.pack.figures import sample_packs
from nextscale.jobs.pack.inputs import find_files, sum_families
from nextscale.jobs.pack.packers import PACKERS, Limits
from nextscale.jobs.pack.plan import WINDOW_DOCUMENTS, Plan, Request, make_plan
from nextscale.jobs.pack.portions import Mixture
from nextscale.jobs.pack.records import Columns, Cost
from nextscale.jobs.pack.settings import Packing

PACKAGES = ["numpy", "pyarrow", "ray"]
PAPER = {"batch_padding": 620.3, "fixed_length": 2109.5, "fixed_budget": 2517.4}
"""The tokens per second per GPU of each packing strategy, from the paper's table 3."""
COLUMNS = ("tokens/s", "in paper", "mean/max", "p99", "worst", "fill", "packs", "mix std")
FILL = 0.95


def main() -> None:
    """Compare the packers and time the planning, or only time the planning, and write the result file."""
    options = parse()
    if options.part:
        plan_part(options)
        return
    figures: dict[str, Any] = {"load_before": os.getloadavg(), "settings": settings(options)}
    mix = Mix(read_captions(options.captions) if options.captions else None)
    if not options.rows:
        figures["packers"] = compare_all(mix, options)
    rows = options.rows or 2_000_000
    figures["planning"] = planned(mix, rows, options)
    figures["load_after"] = os.getloadavg()
    write_result("pack-rows" if options.rows else "pack", figures, PACKAGES)


def parse() -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "--captions", type=Path, help="texts, a file or a folder of *.txt; default: random lengths"
    )
    parser.add_argument(
        "--documents", type=int, default=4_000_000, help="number that packers are compared on"
    )
    parser.add_argument("--ranks", type=int, default=1024)
    parser.add_argument("--max-tokens", type=int, default=32_768)
    parser.add_argument("--attention-cost", type=float, default=ETA)
    parser.add_argument("--rows", type=int, help="only plan, with this many rows")
    parser.add_argument("--folder", type=Path, help="for intermediate files; default: a temporary one")
    parser.add_argument("--part", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--cost", type=float, nargs=2, help=argparse.SUPPRESS)
    return parser.parse_args()


def settings(options: argparse.Namespace) -> dict[str, Any]:
    """Return the options and the parameters of the document mix, to be recorded in the result file."""
    return {
        "ranks": options.ranks,
        "max_tokens": options.max_tokens,
        "fill": FILL,
        "attention_cost": options.attention_cost,
        "volumes_in_millions": {family: count / 1e6 for family, count in VOLUMES.items()},
        "captions": "real" if options.captions else "lognormal, median 120 tokens, sigma 0.5",
    }


def compare_all(mix: Mix, options: argparse.Namespace) -> dict[str, Any]:
    """Run all packers on the same documents, and return their metrics and simulated training throughput.

    Throughput is relative to `fixed_budget`, which is the paper's strategy.
    """
    cost = cost_of(options.attention_cost)
    documents = cost.columns(mix.documents(0, options.documents))
    mean = float(documents.cost.sum() / documents.tokens.sum())
    limits = Limits(options.max_tokens, FILL * options.max_tokens * mean)
    fitting = documents.take(documents.cost <= limits.cost)
    found = {f.packer: f for f in compare(fitting, limits, options.ranks, seed=0)}
    speed = {
        name: f.steps.tokens_per_flop / found["fixed_budget"].steps.tokens_per_flop
        for name, f in found.items()
    }
    print_table(found, speed)
    return {
        "documents": len(fitting),
        "rejected_over_budget": len(documents) - len(fitting),
        "tokens_per_document": float(documents.tokens.mean()),
        "family_token_shares": mix.shares(documents),
        "by_packer": {name: one_packer(f, speed[name]) for name, f in found.items()},
        "balanced_over_batch_padding": speed["balanced"] / speed["batch_padding"],
        "balanced_over_padding_to_cap": speed["balanced"] / speed["padding_to_cap"],
        "rows_per_second_and_core": packing_speed(fitting.take(np.arange(WINDOW_DOCUMENTS)), limits),
    }


def packing_speed(window: Columns, limits: Limits) -> dict[str, int]:
    """Return the documents per second that each packer handles on one window of documents and one thread."""
    calls = {name: partial(pack, window, limits) for name, pack in PACKERS.items()}
    medians = seconds_in_turn(calls, rounds=3, device="cpu")
    return {name: round(len(window) / seconds) for name, seconds in medians.items()}


def print_table(found: Mapping[str, PackerFigures], speed: Mapping[str, float]) -> None:
    """Print a line of metrics for each packer. Throughputs are relative to the paper's strategy."""
    print(f"{'packer':15}" + "".join(f"{name:>10}" for name in COLUMNS))
    for name, f in found.items():
        paper = PAPER.get(name, float("nan")) / PAPER["fixed_budget"]
        even = [f.steps.mean, f.steps.p99, f.steps.worst]
        values = [speed[name], paper, *even, f.token_fill_mean, f.packs / f.lower_bound, f.steps.family_std]
        print(f"{name:15}" + "".join(f"{value:10.4f}" for value in values))


def one_packer(figures: PackerFigures, speed: float) -> dict[str, Any]:
    """Return a packer's metrics as a dict, with its simulated throughput and any that the paper reports.

    Both throughputs are relative to the paper's strategy, `fixed_budget`.
    """
    paper = PAPER[figures.packer] / PAPER["fixed_budget"] if figures.packer in PAPER else None
    return asdict(figures) | {
        "throughput": speed,
        "throughput_in_paper": paper,
        "packs_over_bound": figures.packs / figures.lower_bound,
    }


def planned(mix: Mix, rows: int, options: argparse.Namespace) -> dict[str, Any]:
    """Write token files with `rows` documents, plan their packs in a subprocess, and return its metrics.

    The metrics include the peak memory of the subprocess and its children, and the disk bytes per row.
    """
    with tempfile.TemporaryDirectory(dir=options.folder) as name:
        folder = Path(name)
        write_token_files(mix, rows, folder / "tokens")
        command = [sys.executable, "-m", "bench.tokens.pack", "--part", str(folder)]
        command += ["--ranks", str(options.ranks)]
        command += ["--max-tokens", str(options.max_tokens), "--attention-cost", str(options.attention_cost)]
        # Pass the cost model as plain numbers, so that the subprocess does not import torch. Planning does
        # not need it.
        cost = cost_of(options.attention_cost)
        command += ["--cost", str(cost.per_position), str(cost.per_pair)]
        found: dict[str, Any] = run_watched(command)
        held = sum(path.stat().st_size for path in (folder / "out/work").iterdir())
        catalogue = sum(path.stat().st_size for path in (folder / "out/data").iterdir())
    return found | {"work_bytes_per_row": held / rows, "catalogue_bytes_per_row": catalogue / rows}


def plan_part(options: argparse.Namespace) -> None:
    """Plan the packs and print the metrics as JSON. This runs in the subprocess whose memory is measured."""
    from nextscale.infra.launching.local_ray import ensure_ray

    ensure_ray()
    folder, cost = options.part, Cost(*options.cost)
    tokens = [str(path) for path in sorted((folder / "tokens").iterdir())]
    start = time.perf_counter()
    plan = plan_files(tokens, folder / "out", cost, options)
    seconds = time.perf_counter() - start
    print(json.dumps(planning_figures(plan, seconds, options.ranks)))


def plan_files(tokens: list[str], output: Path, cost: Cost, options: argparse.Namespace) -> Plan:
    """Plan the packs for finished token folders, with a mixture that uses all documents of every family."""
    documents = sum_families(tokens, "documents")
    request = Request(
        files=find_files(tokens),
        documents=documents,
        packing=Packing(max_tokens=options.max_tokens, fill=FILL, attention_cost=options.attention_cost),
        mixture=Mixture(Mix.natural_mixture(tokens), {}),
        cost=cost,
        seed=0,
    )
    return make_plan(request, Output(str(output)), SilentReporter(), Resources())


def planning_figures(plan: Plan, seconds: float, ranks: int) -> dict[str, Any]:
    """Return a plan's row and pack counts, its planning speed, and how evenly its packs load the ranks."""
    rows = sum(receipt.counts.total for receipt in plan.listed)
    kept = sum(receipt.counts.kept for receipt in plan.listed)
    packs = sample_packs(plan.context)
    steps = step_figures(packs["cost"], packs["tokens"].astype(np.int64), ranks)
    return {
        "rows": rows,
        "kept": kept,
        "packs": plan.packs,
        "windows": plan.context.windows,
        "seconds": round(seconds, 2),
        "rows_per_second": round(rows / seconds),
        "steps": asdict(steps),
    }


if __name__ == "__main__":
    main()
