"""From work to hours and money on a cluster."""

from __future__ import annotations

from dataclasses import dataclass

from nextscale.infra.errors import UserError
from nextscale.jobs.estimate.rates import Rates
from nextscale.jobs.estimate.work import Work
from nextscale.jobs.vlm.settings import TransformersModel

ASSUMED_TFLOPS = 400.0
"""Of a GPU that trains the transformer: 40% of an H100's peak in bfloat16."""
OTHER_NETWORKS = 0.25
"""The share of that speed assumed for tokenizers and sampling, which have smaller operations."""
ASSUMED_ANSWERS = 10.0
"""Per second and GPU, of a 7B model that is asked about pictures."""
_THREADS_GAIN = 0.65
"""Assumed: a worker's speed grows with this power of its threads, so two make it 1.6 times as fast."""
CORE_SECONDS_PER_ANSWER = 5.0
"""Of a small model of transformers on a CPU."""


@dataclass(frozen=True)
class Cluster:
    """Where a recipe runs, and the prices of an hour there."""

    cpus: int
    gpus: int = 0
    tflops: float = ASSUMED_TFLOPS
    cpu_price: float = 0
    gpu_price: float = 0
    runs: int = 1
    """How many partitions are made at the same time."""


@dataclass(frozen=True)
class Estimate:
    """What an asset takes; `seconds` pass on the clock."""

    asset: str
    records: float
    tokens: float
    bytes: float
    flops: float
    cpu_hours: float
    gpu_hours: float
    seconds: float
    money: float
    note: str


def estimate(work: Work, cluster: Cluster, rates: Rates) -> Estimate:
    """What some work takes if it has the cluster to itself.

    Raises:
        UserError: it needs more GPUs than there are.
    """
    step, rate = work.step, rates.of(work.step.job)
    needed = work.workers if work.is_training else 1
    if step.gpus and needed > cluster.gpus:
        fix = "Give the cluster's size with --gpus and --cpus, or lower `workers`"
        raise UserError(f"needs GPUs: {needed:,.0f}, but the cluster has {cluster.gpus:,}", step.key, fix)
    flops = sum(times * one.flops for times, one in work.passes)
    core_seconds = work.core_seconds + work.records * rate.per_record + work.megapixels * rate.per_megapixel
    at_once = 1 if work.in_order else min(cluster.runs, cluster.cpus, work.jobs)
    cores = min(cluster.cpus, at_once * work.workers * work.threads**_THREADS_GAIN)
    gpus = min(cluster.gpus, at_once * work.workers) if step.gpus != 0 else 0
    gpu_seconds = 0.0
    if gpus:
        gpu_seconds = flops / (cluster.tflops * 1e12 * (1 if step.job == "train.run" else OTHER_NETWORKS))
    else:
        core_seconds += sum(times * one.core_seconds for times, one in work.passes)
    answering, note = work.answers / ASSUMED_ANSWERS, work.note
    if (
        work.answers
        and not gpus
        and any(isinstance(value, TransformersModel) for _, value in step.settings or ())
    ):
        answering, note = (
            0.0,
            f"assumed: {CORE_SECONDS_PER_ANSWER:g} core-seconds per answer, as for SmolVLM-256M",
        )
        core_seconds += work.answers * CORE_SECONDS_PER_ANSWER
    start = rate.start + (rates.workers_start if work.is_training and (work.workers > 1 or gpus) else 0)
    busy = max(core_seconds / cores, gpu_seconds / (gpus or 1), answering / (cluster.gpus or 1))
    cpu_hours, gpu_hours = (core_seconds + work.jobs * start) / 3600, (gpu_seconds + answering) / 3600
    return Estimate(
        asset=step.key,
        records=work.records,
        tokens=work.tokens,
        bytes=work.bytes,
        flops=flops,
        cpu_hours=cpu_hours,
        gpu_hours=gpu_hours,
        seconds=busy + start * work.jobs / at_once,
        money=cpu_hours * cluster.cpu_price + gpu_hours * cluster.gpu_price,
        note=note
        or ("" if step.job in rates.jobs or not work.records else "assumed: 50 records per second and core"),
    )
