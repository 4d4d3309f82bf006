"""Print a plan on one screen: its phases and their total, the slowest step, the memory and the downloads."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from nextscale.pipelines.cli.formatting.plan_report import (
    PlanReport,
    format_bytes,
    format_time,
    print_table,
    sum_estimates,
)

if TYPE_CHECKING:
    from nextscale.jobs.plan.estimate.hours import Estimate

_PHASES = {
    "tokenizer": "image tokenizer",
    "used": "tokens and packs",
    "tokens": "tokens and packs",
    "packs": "tokens and packs",
    "cards": "tokens and packs",
    "training": "training",
    "diffusion": "training",
    "evaluation": "evaluation",
}
"""The phase of an asset, by the first part of its key, in the order of a run. Other assets curate data."""
_CURATION = "curation"


def print_summary(report: PlanReport) -> None:
    """Print the answers that most users want from a plan, without its warnings."""
    cluster, recipe, runs = report.cluster, report.workspace.recipe, len(report.runs)
    card = report.memory.hardware.card.name if report.memory else "GPU"
    gpus = f"{cluster.gpus:,} x {card} and " if cluster.gpus else ""
    print(f"{recipe.name}{f', run 1 of {runs},' if runs else ''} on {gpus}{cluster.cpus:,} cores, estimated")
    phases: defaultdict[str, list[Estimate]] = defaultdict(list)
    for row in report.rows:
        phases[_PHASES.get(row.asset.partition("/")[0], _CURATION)].append(row)
    lines = {name: sum_estimates(phases[name]) for name in (_CURATION, *_PHASES.values()) if name in phases}
    print_table("phase", lines, sum_estimates(report.rows), "GPU hours")
    report.print_storage_cost()
    if runs:
        print(f"all {runs} runs: {format_time(report.total['seconds'])}")
    if report.took and not recipe.expected:
        left = sum(row.seconds for row in report.rows if row.asset not in report.took)
        print(f"left: {format_time(left)}, since {len(report.took)} of {len(report.rows)} assets are built")
    for line in report.describe_slowest()[:1]:
        print(f"slowest step: {line}")
    if report.memory and report.memory.fits:
        peak = max(report.memory.fits, key=lambda fit: fit.need.gpu)
        host = max(fit.need.host for fit in report.memory.fits)
        gpu = f"{peak.need.gpu:,.1f} of {report.memory.hardware.card.gib:,.1f} GiB on each GPU"
        print(f"memory: up to {gpu}, in {peak.name}, and {host:,.0f} GiB on each host")
    print(describe_downloads(report), *report.workspace.fit_note.splitlines(), sep="\n")
    is_assumed = report.is_speed_assumed and any(row.gpu_hours for row in report.rows)
    speed = f"GPU times assume {cluster.tflops:g} TFLOP/s; see --tflops. " if is_assumed else ""
    print(f"{speed}For each asset and the other assumptions, add --verbose.")


def describe_downloads(report: PlanReport) -> str:
    """Return the line that names the published models that a run would download, with their sizes."""
    sizes = [
        f"{name} ({'size unknown' if size is None else format_bytes(size)})"
        for name, size in report.downloads.items()
    ]
    return f"downloads: {', '.join(sizes) or 'none'}"
