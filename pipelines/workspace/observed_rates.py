"""Turn the measurements of a home's runs into the rates that an estimate uses instead of the shipped ones."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from statistics import mean

from nextscale.assets.home.measurements import Measurement
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import SEPARATOR
from nextscale.jobs.plan.estimate.rates import Observed, Rate

MIN_RECORDS = 100
"""The number of records per output below which nothing is extrapolated."""

MAX_SIZE_RATIO = 1.5
"""The factor by which the planned records' mean size may differ from that of the measured ones."""

_START_FACTOR = 3
"""A time or a size is extrapolated only if it is this many times its fixed part, which is uncertain."""

_START_SECONDS, _PREVIEW_BYTES = 1.0, 150e3
"""The least fixed time of an output, and the usual size of its previews and its manifest."""


def observe_rates(asset: JobAsset, measurements: Sequence[Measurement], rate: Rate) -> Observed | None:
    """Return an asset's measured costs per input record, or None if there are too few measurements.

    Every resolution level has the same weight. `rate` is the job's shipped rate.
    """
    usable = [one for one in measurements if one.records >= MIN_RECORDS]
    levels = [
        [one for one in usable if level is None or str(one.partition).endswith(f"{SEPARATOR}{level}")]
        for level in asset.levels or (None,)
    ]
    if not all(levels):
        return None

    def extrapolate(read: Callable[[Measurement], float], fixed: float = 0) -> float | None:
        totals = [
            (sum(map(read, some)), fixed * len(some), sum(one.records for one in some)) for some in levels
        ]
        if any(total < _START_FACTOR * start for total, start, _ in totals):
            return None
        return mean((total - start) / records for total, start, records in totals)

    start = max(rate.start, _START_SECONDS)
    warm_up = rate.warm_up * mean(one.cold_workers for one in usable)
    return Observed(
        kept=extrapolate(lambda one: one.kept),
        bytes=extrapolate(lambda one: one.bytes, _PREVIEW_BYTES),
        core_seconds=extrapolate(lambda one: one.driver_seconds + one.worker_seconds, start + warm_up),
        serial_seconds=extrapolate(lambda one: one.serial_seconds, 2 * start),
        gpu_seconds=extrapolate(lambda one: one.gpu_seconds),
    )


def find_other_size(measurements: Sequence[Measurement], kilobytes: float) -> float | None:
    """Return the mean kB of the measured records if it differs much from the planned size, or else None."""
    if not (sized := [(one.kilobytes, one.records) for one in measurements if one.kilobytes]):
        return None
    measured = sum(size * records for size, records in sized) / sum(records for _, records in sized)
    return None if measured / MAX_SIZE_RATIO <= kilobytes <= measured * MAX_SIZE_RATIO else measured
