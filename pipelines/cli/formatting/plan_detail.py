"""Print the plan of every asset and the basis of its estimates, for `nextscale plan --verbose`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

from nextscale.pipelines.cli.formatting.plan_report import (
    PlanReport,
    format_count,
    format_time,
    print_table,
    sum_estimates,
)
from nextscale.pipelines.cli.formatting.plan_summary import describe_downloads

if TYPE_CHECKING:
    from nextscale.jobs.plan.estimate.hours import Cluster, Estimate
    from nextscale.jobs.plan.estimate.rates import Rates
    from nextscale.jobs.plan.estimate.work import Work

PAPER_TOKENS = {
    "training/alignment": 0.01e12,
    "training/pretrain_256": 3.4e12,
    "training/pretrain_512": 1.8e12,
    "training/pretrain_1024": 0.2e12,
    "training/continued": 0.2e12,
    "training/sft": 0.02e12,
}
"""The number of training tokens of each stage in the paper (Table 2)."""
PAPER_GPUS, PAPER_SPEED = 1024, 2517.4
"""The paper's number of GPUs (Section 4), and its tokens per second per GPU in `pretrain_512` (Table 3)."""


def print_detail(report: PlanReport) -> None:
    """Print all of a plan except its warnings."""
    workspace, rows, works, cluster = report.workspace, report.rows, report.works, report.cluster
    _print_tables(report)
    report.print_storage_cost()
    print("\nslowest steps, and how to shorten them", *report.describe_slowest(), sep="\n  ")
    _print_serial_work(rows, cluster.runs if any(work.jobs > 2 for work in works) else 1)
    _print_basis(rows, cluster, report.rates, report.is_speed_assumed)
    lines = [describe_downloads(report), *report.notes, *workspace.fit_note.splitlines(), *workspace.notes]
    for work in (work for work in works if work.readings or work.step.job == "train.run"):
        lengths = work.readings.lines if work.readings else [f"{work.steps:,} step{'s' * (work.steps != 1)}"]
        lines += [f"{work.step.key}: {line}" for line in lengths]
    print(*lines, sep="\n")
    # With `expected`, the plan is for other data than the home has built.
    _print_comparison(rows, works, {} if workspace.recipe.expected else report.took, cluster)
    if report.memory:
        report.memory.print()
    if PAPER_TOKENS.keys() <= {row.asset for row in rows}:
        _print_paper(rows)


def _print_tables(report: PlanReport) -> None:
    """Print the table of assets, and a table of variants and seeds if there are any."""
    rows, took, runs, cluster = report.rows, report.took, report.runs, report.cluster
    title = report.workspace.recipe.name + (f", run 1 of {len(runs)}," if runs else "")
    print(f"{title} on {cluster.cpus:,} cores and {cluster.gpus:,} GPUs, asset by asset")
    gpu_title = "GPU hours\nassumed" if report.is_speed_assumed else "GPU hours"
    lines = {row.asset: asdict(row) | {"took": took.get(row.asset)} for row in rows}
    all_took = sum(took.values()) if len(took) == len(rows) else None
    print_table("asset", lines, sum_estimates(rows) | {"took": all_took}, gpu_title)
    if runs:
        print(f"\nall {len(runs)} runs; each counts only the assets that no earlier run builds")
        by_name = {f"{run['variant']}, seed {run['seed']}": run for run in runs}
        print_table("run", by_name, report.total, gpu_title)


def _print_serial_work(rows: Sequence[Estimate], runs: int) -> None:
    if runs == 1:
        return
    longest = sorted(rows, key=lambda row: -row.serial_seconds)[:3]
    parts = ", ".join(f"{row.asset} {format_time(row.serial_seconds)}" for row in longest)
    total = format_time(sum_estimates(rows)["serial_seconds"])
    print(f"with {runs} drops at a time; serial work, which more machines do not shorten: {total} ({parts})")


def _print_basis(rows: Sequence[Estimate], cluster: Cluster, rates: Rates, assumed: bool) -> None:
    from nextscale.jobs.plan.estimate.hours import ASSUMED_ANSWERS, OTHER_NETWORKS

    print(f"\nCPUs: networks as timed on this machine; other speeds as on {rates.machine}")
    print("records: from a sample; assumed to pass the filters that need a model or optical flow")
    print(f"writing: {cluster.write_speed:,g} MB/s; see --write-speed")
    if any(row.gpu_hours for row in rows):
        print(f"GPUs: {cluster.tflops:g} TFLOP/s, {'assumed; see --tflops' if assumed else 'as given'}")
        print(f"assumed: {OTHER_NETWORKS:.0%} of that outside training; {ASSUMED_ANSWERS:g} VLM responses/s")
    for note in dict.fromkeys(row.note for row in rows if row.note):
        print(f"{note} ({', '.join(row.asset for row in rows if row.note == note)})")


def _print_comparison(
    rows: Sequence[Estimate], works: Sequence[Work], took: Mapping[str, float], cluster: Cluster
) -> None:
    if not took:
        return
    planned, spent = sum(row.seconds for row in rows if row.asset in took), sum(took.values())
    times = f"planned {format_time(planned)}, took {format_time(spent)}"
    print(f"{len(took)} of {len(rows)} assets have run: {times}")
    for row, work in zip(rows, works, strict=True):
        if work.step.job == "train.run" and work.step.gpus and row.asset in took:
            reached = row.flops / 1e12 / took[row.asset] / min(cluster.gpus, work.workers)
            print(f"{row.asset}, unless it was resumed, reached --tflops {reached:.3g}")


def _print_paper(rows: Sequence[Estimate]) -> None:
    from nextscale.pipelines.api.console import make_console, start_table

    table = start_table(("compared with the paper",), ("tokens", "Table 2", "tokens/s/GPU", "Table 3"))
    for row in rows:
        if row.asset in PAPER_TOKENS and row.gpu_hours:
            speed, known = row.tokens / row.gpu_hours / 3600, row.asset == "training/pretrain_512"
            tokens = format_count(row.tokens), format_count(PAPER_TOKENS[row.asset])
            table.add_row(row.asset, *tokens, f"{speed:,.0f}", f"{PAPER_SPEED:,.0f}" if known else "")
    print()
    make_console().print(table)
    time = format_time(sum(PAPER_TOKENS.values()) / PAPER_SPEED / PAPER_GPUS)
    print(f"At the speed of Table 3, the paper's {PAPER_GPUS:,} GPUs need {time} for its tokens.")
    print("The paper states neither its training time nor its GPU type.")
