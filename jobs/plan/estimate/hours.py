"""Convert an asset's estimated work into hours and money on a cluster."""

from __future__ import annotations

from dataclasses import dataclass

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.freed_memory import release_freed_memory
from nextscale.jobs.common.vlm.settings import TransformersModel
from nextscale.jobs.plan.estimate.gpu_cards import H100, Card
from nextscale.jobs.plan.estimate.rates import Rates
from nextscale.jobs.plan.estimate.work import Work

ASSUMED_TFLOPS = 400.0
"""The assumed TFLOP/s of a GPU that trains the transformer: 40% of an H100's peak in bfloat16."""
OTHER_NETWORKS = 0.25
"""The fraction of training speed assumed for tokenizers and sampling, whose operations are smaller."""
ASSUMED_ANSWERS = 10.0
"""The assumed number of answers per second and GPU from a 7B vision-language model."""
_THREADS_GAIN = 0.65
"""The assumed exponent of a worker's speed-up with threads: two threads make it 1.6 times as fast."""
CORE_SECONDS_PER_ANSWER = 5.0
"""The assumed CPU core-seconds per answer of a small vision-language model run with transformers."""
RECORDING_SECONDS, CHECKING_SECONDS = 1.0, 2e-5
"""The assumed seconds per job and per record for recording and checking outputs, one output at a time."""


@dataclass(frozen=True)
class Cluster:
    """The size and GPU speed of the cluster that a recipe runs on, with its hourly price per core and GPU."""

    cpus: int
    gpus: int = 0
    tflops: float = ASSUMED_TFLOPS
    cpu_price: float = 0
    gpu_price: float = 0
    runs: int = 1
    """The number of partitions that are built concurrently."""


@dataclass(frozen=True)
class Estimate:
    """The estimated size, compute, time and cost of building one asset. `seconds` is wall-clock time."""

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
    serial_seconds: float = 0
    """The part of `seconds` that more machines do not shorten, because one process does it."""


def assume_tflops(card: Card | None) -> float:
    """Return the TFLOP/s that a GPU is assumed to train at: an H100's, scaled by the two cards' peak speeds.

    A card's peak speed is that of the precision it trains in. An unknown card counts as an H100.
    """
    if not (card and card.peak_tflops and H100.peak_tflops):
        return ASSUMED_TFLOPS
    return float(f"{ASSUMED_TFLOPS * card.peak_tflops / H100.peak_tflops:.3g}")


def estimate(work: Work, cluster: Cluster, rates: Rates) -> Estimate:
    """Estimate the time and cost of one asset's work, assuming that it has the cluster to itself.

    Raises:
        UserError: the work needs more GPUs than the cluster has.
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
        release_freed_memory()  # The networks were built to be timed.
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
    seconds = busy + start * work.jobs / at_once
    is_one_process = (work.in_order or work.jobs <= 1) and work.workers <= 1 and not work.is_training
    recording = work.jobs * RECORDING_SECONDS + work.records * CHECKING_SECONDS if step.by_drop else 0
    # Other drops go on while an output is checked, so the checks limit only a stage that is faster than them.
    seconds = max(seconds, recording) if at_once > 1 else seconds
    return Estimate(
        asset=step.key,
        records=work.records,
        tokens=work.tokens,
        bytes=work.bytes,
        flops=flops,
        cpu_hours=cpu_hours,
        gpu_hours=gpu_hours,
        seconds=seconds,
        serial_seconds=seconds if is_one_process else min(seconds, recording),
        money=cpu_hours * cluster.cpu_price + gpu_hours * cluster.gpu_price,
        note=note
        or ("" if step.job in rates.jobs or not work.records else "assumed: 50 records per second and core"),
    )
