"""Convert an asset's estimated work into hours and money on a cluster."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Literal

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.freed_memory import release_freed_memory
from nextscale.jobs.common.runtime.decoding import _MAX_THREADS
from nextscale.jobs.common.vlm.settings import TransformersModel
from nextscale.jobs.plan.estimate.gpu_cards import H100, Card
from nextscale.jobs.plan.estimate.rates import Observed, Rates, SerialRate
from nextscale.jobs.plan.estimate.work import Work

ASSUMED_TFLOPS = 400.0
"""The TFLOP/s at which an H100 trains the transformer in bfloat16, which is 40% of its peak.

An H200, which has the same peak, reached 411 at 0.5B and 474 at the 7B width (docs/results/gpu.md).
"""
OTHER_NETWORKS = 0.25
"""The fraction of training speed assumed for tokenizers and sampling, whose operations are smaller."""
ASSUMED_ANSWERS = 10.0
"""The assumed number of answers per second and GPU from a 7B vision-language model."""
_THREADS_GAIN = 0.65
"""The assumed exponent of a worker's speed-up with threads: two threads make it 1.6 times as fast."""
CORE_SECONDS_PER_ANSWER = 5.0
"""The assumed CPU core-seconds per answer of a small vision-language model run with transformers."""
RECORDING_SECONDS = 1.0
"""The assumed seconds for recording an output in Dagster, which happens one output at a time."""
DISK_SPEED, BUCKET_SPEED = 500.0, 250.0
"""The assumed MB/s at which a home is written: on a disk, and from each machine to a bucket."""

MEASURED = "measured in this home"
"""The note of an estimate that rests on the home's own measurements."""

Limit = Literal["cores", "driver", "GPUs", "answers", "writing"]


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
    write_speed: float = DISK_SPEED
    """The MB/s at which all workers together write to the home."""
    min_records_on_worker: float = math.inf
    """The size from which a drop's job may move to a worker. The jobs of smaller drops take turns."""
    kind: Literal["local", "ray_address", "ray_jobs"] = "local"
    """How the run reaches its workers, which determines what moves; see `assets/execution/run_slots.py`."""
    has_measured_gpus: bool = True
    """Whether the plan is for this machine's GPU model, to which the home's measured GPU times apply."""
    speed_without_fp16: float = 1.0
    """The fraction of `tflops` that is left for networks that must not compute in fp16, as in `Card`."""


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
    limit: Limit = "cores"
    """The resource that determines `seconds`."""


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
    at_once = 1 if work.in_order else min(cluster.runs, cluster.cpus, work.jobs)
    gpus = min(cluster.gpus, at_once * work.workers) if step.gpus != 0 else 0
    need = _count_seconds(work, cluster, rates, bool(gpus))
    cores = min(cluster.cpus, at_once * work.workers * work.threads**_THREADS_GAIN)
    if gpus and need.gpu and not work.is_training:  # Each GPU's worker decodes in a few threads.
        cores = min(cluster.cpus, gpus * _MAX_THREADS)
    # The drivers of one run take turns, unless they move to workers.
    is_large = work.records / work.jobs >= cluster.min_records_on_worker
    are_on_workers = is_large and (step.only_decides or cluster.kind != "local")
    in_turn = need.serial / at_once if are_on_workers else need.serial
    limits: dict[Limit, float] = {
        "cores": max(need.core / cluster.cpus, need.serial / at_once + (need.core - need.serial) / cores),
        "GPUs": need.gpu / (gpus or 1),
        "answers": need.answering / (cluster.gpus or 1),
        "writing": (work.bytes + work.scratch_bytes) / 1e6 / cluster.write_speed,
    }
    start = rate.start + (rates.workers_start if work.is_training and (work.workers > 1 or gpus) else 0)
    seconds = max(limits.values()) + start * work.jobs / at_once + rate.warm_up
    is_checked = step.by_drop or step.job == "pack.run"
    checking = work.records * rates.large_drops.get(step.job, SerialRate()).checks
    if is_large and step.by_drop and cluster.kind == "ray_address":
        checking /= at_once
    serial = max(in_turn, work.jobs * RECORDING_SECONDS + checking if is_checked else 0)
    # Other drops go on while an output is checked, so the checks limit only a stage that is faster than them.
    seconds = max(seconds, serial) if at_once > 1 or not step.by_drop else seconds
    is_one_process = (work.in_order or work.jobs <= 1) and work.workers <= 1 and not work.is_training
    serial = seconds if is_one_process else min(seconds, serial)
    warm_up = rate.warm_up * min(cores, work.jobs * work.workers)
    cpu_hours = (need.core + work.jobs * start + warm_up) / 3600
    gpu_hours = (need.gpu + need.answering) / 3600
    if limits["writing"] < seconds / 2:  # A faster disk would not shorten a job that mostly starts up.
        del limits["writing"]
    return Estimate(
        asset=step.key,
        records=work.records,
        tokens=work.tokens,
        bytes=work.bytes,
        flops=sum(times * one.flops for times, one in work.passes),
        cpu_hours=cpu_hours,
        gpu_hours=gpu_hours,
        seconds=seconds,
        serial_seconds=serial,
        money=cpu_hours * cluster.cpu_price + gpu_hours * cluster.gpu_price,
        note=need.note,
        limit="driver" if serial > seconds / 2 else max(limits, key=limits.__getitem__),
    )


@dataclass(frozen=True)
class _Seconds:
    """The seconds that some work takes on one core and on one GPU, without the start-up."""

    core: float
    serial: float
    """The part of `core` that the jobs' drivers spend."""
    gpu: float
    answering: float
    """The seconds of a GPU that serves a vision-language model."""
    note: str


def _count_seconds(work: Work, cluster: Cluster, rates: Rates, on_gpu: bool) -> _Seconds:
    """Apply the rates to an asset's work. Measurements on the same kind of device take precedence."""
    step, note = work.step, work.note
    core = sum(rates.of(key).count_core_seconds(one) for key, one in work.amounts)
    serial = work.records * rates.of(step.job).serial + work.shards * rates.of(step.job).serial_per_shard
    if large := rates.large_drops.get(step.job):
        core, serial = (max(one, work.records * (large.job + large.checks)) for one in (core, serial))
    core += work.core_seconds
    is_local = any(isinstance(value, TransformersModel) for _, value in step.settings or ())
    gpu, answering = 0.0, work.answers / ASSUMED_ANSWERS
    seen, uses_gpu = step.observed or Observed(), on_gpu and bool(work.passes or (work.answers and is_local))
    if seen.serial_seconds is not None:
        serial = seen.serial_seconds * work.inputs
    if (
        seen.core_seconds is not None
        and bool(seen.gpu_seconds) == uses_gpu
        and (cluster.has_measured_gpus or not uses_gpu)
    ):
        core, gpu = seen.core_seconds * work.inputs, (seen.gpu_seconds or 0) * work.inputs
        return _Seconds(core, min(core, serial), gpu, 0 if is_local else answering, MEASURED)
    if on_gpu:
        speed = cluster.tflops * 1e12 * (1 if step.job == "train.run" else OTHER_NETWORKS)
        fractions = {True: 1.0, False: cluster.speed_without_fp16}
        gpu = sum(times * one.flops / fractions[one.allows_fp16] for times, one in work.passes) / speed
    else:
        core += sum(times * one.core_seconds for times, one in work.passes if times)
        release_freed_memory()  # The networks were built to be timed.
        if work.answers and is_local:
            core, answering = core + work.answers * CORE_SECONDS_PER_ANSWER, 0
            note = f"assumed: {CORE_SECONDS_PER_ANSWER:g} core-seconds per answer, as for SmolVLM-256M"
    if not note and step.job not in rates.jobs and work.records:
        note = "assumed: 50 records per second and core"
    return _Seconds(core, min(core, serial), gpu, answering, note)
