"""Turn the measurements of a home's runs into the rates that an estimate uses instead of the shipped ones."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from statistics import mean

from nextscale.assets.home.measurements import Measurement
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import SEPARATOR
from nextscale.jobs.plan.estimate.rates import Observed, Rate
from nextscale.jobs.plan.estimate.settings import Records

MIN_RECORDS = 100
"""The number of records per output below which nothing is extrapolated."""

MAX_SIZE_RATIO = 1.5
"""The largest allowed ratio between the mean sizes of the planned and the measured records."""

MAX_CAPTIONED_DIFFERENCE = 0.2
"""The amount by which the planned fraction of images with captions may differ from the measured one."""

_START_FACTOR = 3
"""The factor by which a measured time or size must exceed its fixed part to be scaled to other records.

The fixed part, such as the start-up time, is only estimated. Its error would otherwise be scaled too.
"""

_START_SECONDS = 1.0
"""The least fixed time of an output."""

_PREVIEW_BYTES = 150e3
"""The usual size of an output's previews and manifest."""


def observe_rates(asset: JobAsset, measurements: Sequence[Measurement], rate: Rate) -> Observed | None:
    """Return an asset's measured costs per input record, or None if there are too few measurements.

    Every resolution level has the same weight. `rate` is the job's shipped rate.
    """
    usable = [one for one in measurements if one.records >= MIN_RECORDS and one.kept and not one.is_partial]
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


def find_other_sizes(measurements: Sequence[Measurement], planned: Records) -> dict[str, float]:
    """Return the measured records' mean sizes if any differs much from the planned one, or else none."""
    sized = [one for one in measurements if one.sizes.keys() == {"kilobytes", "megapixels", "captioned"}]
    if not (sized and planned.kilobytes):
        return {}
    records = sum(one.records for one in sized)
    means = {name: sum(one.sizes[name] * one.records for one in sized) / records for name in sized[0].sizes}
    is_alike = abs(means["captioned"] - planned.captioned) <= MAX_CAPTIONED_DIFFERENCE and all(
        means[name] / MAX_SIZE_RATIO <= getattr(planned, name) <= means[name] * MAX_SIZE_RATIO
        for name in ("kilobytes", "megapixels")
    )
    return {} if is_alike else means
