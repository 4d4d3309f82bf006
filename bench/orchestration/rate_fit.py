"""Fit the rates of `nextscale plan` to measured runs, by non-negative least squares on relative errors."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from statistics import mean
from typing import NamedTuple

import numpy as np
from scipy.optimize import nnls

from nextscale.jobs.plan.estimate.rates import Rate
from nextscale.jobs.plan.estimate.steps import Work

_TERMS = ("per_record", "per_megabyte", "per_megapixel")
_PLAIN_WEIGHT = 5
_MIN_SERIAL_RECORDS = 1400


class Point(NamedTuple):
    """An asset's work in a run, as estimated with rates that cost nothing, and its row of `measure_run`."""

    work: Work
    measured: Mapping[str, float]

    @property
    def network_seconds(self) -> float:
        """The CPU time that `plan` adds to the rates, mostly by timing the networks."""
        return self.work.core_seconds + sum(n * one.core_seconds for n, one in self.work.passes if n)


def fit_rates(points: Sequence[Point], cores: int, terms: Sequence[str] = _TERMS) -> dict[str, Rate]:
    """Return the rates of all jobs that have points, and of their parts, with only these `terms`."""
    by_job = defaultdict(list)
    for point in points:
        by_job[point.work.step.job].append(point)
    rates = {}
    for job, own in by_job.items():
        if len(own) == 1 or not any(one.work.inputs or job == "pack.run" for one in own):
            rates[job] = _fit_start(own, cores)
        else:
            rates |= _fit_job(job, own, cores, terms)
    return rates


def _fit_start(points: Sequence[Point], cores: int) -> Rate:
    """Return a rate with only a start-up time, for a job such as a training that mostly runs networks."""
    seconds = (one.measured["seconds"] - one.network_seconds / min(one.work.workers, cores) for one in points)
    return Rate(start=round(max(0, mean(seconds)), 1))


def _fit_job(job: str, points: Sequence[Point], cores: int, terms: Sequence[str]) -> dict[str, Rate]:
    rows = [
        {(job, "start"): one.work.jobs}
        | {
            (key, term): n
            for key, amounts in one.work.amounts
            for term, n in zip(_TERMS, amounts, strict=True)
            if n and term in terms
        }
        for one in points
    ]
    columns = sorted(set().union(*rows))
    totals = np.array([one.measured["core_seconds"] - one.measured["warm_up_seconds"] for one in points])
    separated = [
        one.measured["warm_up_seconds"] / cores for one in points if not one.measured["cold_workers"]
    ]
    warm_up = mean(separated or [0])
    known = [one.network_seconds + warm_up * one.measured["cold_workers"] for one in points]
    targets = np.maximum(0, totals - known)
    # Runs without the job's optional parts count more, or the noise of the parts would hide its own rate.
    totals = totals / [1 if any(any(own) for _, own in one.work.extras) else _PLAIN_WEIGHT for one in points]
    matrix = np.array([[row.get(column, 0) for column in columns] for row in rows]) / totals[:, None]
    values = defaultdict[str, dict[str, float]](dict)
    for (key, term), value in zip(columns, nnls(matrix, targets / totals)[0], strict=True):
        values[key][term] = value
    own = values[job]
    own |= _fit_serial(points, own["start"])
    own["warm_up"] = warm_up
    _fit_bytes(job, points, values)
    return {
        key: Rate(**{name: float(f"{one:.3g}") for name, one in some.items()}) for key, some in values.items()
    }


def _fit_serial(points: Sequence[Point], start: float) -> dict[str, float]:
    """Return the driver's time per record, and per shard if the larger runs have shards of several sizes."""
    largest = max(points, key=lambda one: one.work.records)
    # At these sizes, packing runs its single-unit steps in the driver. With more data, workers run them.
    if largest.work.step.job == "pack.run":
        return {}
    large = [one for one in points if one.work.records >= _MIN_SERIAL_RECORDS and one.work.shards]
    sizes = [one.work.records / one.work.shards for one in large]
    if len(large) < 3 or max(sizes) < 4 * min(sizes):
        seconds = max(0, largest.measured["serial_seconds"] - start * largest.work.jobs)
        return {"serial": seconds / max(1, largest.work.records)}
    totals = np.array([one.measured["serial_seconds"] for one in large])
    matrix = np.array([[one.work.jobs, one.work.records, one.work.shards] for one in large])
    found = nnls(matrix / totals[:, None], np.ones(len(large)))[0]
    return {"serial": found[1], "serial_per_shard": found[2]}


def _fit_bytes(job: str, points: Sequence[Point], values: dict[str, dict[str, float]]) -> None:
    """Add the bytes per record of a job and its parts, beside a fixed size for the previews."""
    keys = [key for key in values if key == job or key.endswith(("+thumbnails", "+ask", "+copies"))]
    counts = [[one.work.jobs, *(dict(one.work.amounts).get(key, [0])[0] for key in keys)] for one in points]
    totals = np.array([one.measured["bytes"] for one in points])
    targets = np.maximum(0, totals - [one.work.bytes for one in points])
    found = nnls(np.array(counts) / totals[:, None], targets / totals)[0]
    for key, size in zip(keys, found[1:], strict=True):
        values[key]["bytes"] = size
