"""Define the measured costs of each job apart from its networks, such as start-up and time per record.

`bench/orchestration/costs.py` measures them and writes `rates.json`. A home's own measurements (`Observed`)
take precedence.
"""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from pydantic import BaseModel

RATES = Path(__file__).with_name("rates.json")


class Amounts(NamedTuple):
    """The amounts that a job, or a part of it, handles."""

    records: float = 0
    megabytes: float = 0
    megapixels: float = 0


class Rate(BaseModel):
    """The measured start-up time, processing time and output size of one job, or of a part of it."""

    start: float = 0
    """The seconds that the job takes when it has no records to process."""
    warm_up: float = 0
    """The seconds in which each worker imports modules and loads models, once for all partitions."""
    per_record: float = 0
    per_megabyte: float = 0
    per_megapixel: float = 0
    """The CPU core-seconds per megapixel of input. `per_record` and `per_megabyte` are core-seconds too."""
    serial: float = 0
    """The core-seconds per record that the job's driver spends, and that more workers do not shorten."""
    serial_per_shard: float = 0
    """The driver's further core-seconds for each work unit."""
    kept: float | None = None
    """A fixed keep rate, which replaces a sampled one. For a part, the fraction of the records it handles."""
    bytes: float = 0
    """The output bytes per record, not counting copies of images."""
    growth: float = 1
    """The size of an image that the job encodes again, as a multiple of the original file's."""

    def count_core_seconds(self, amounts: Amounts) -> float:
        """Return the CPU time for some amounts, without the start-up."""
        rates = self.per_record, self.per_megabyte, self.per_megapixel
        return sum(rate * amount for rate, amount in zip(rates, amounts, strict=True))


ASSUMED = Rate(start=5, per_record=0.02, bytes=200)
"""The rate assumed for jobs that were not measured, such as fetching: 50 records per second and core."""

_FREE = Rate()


class SerialRate(BaseModel):
    """The core-seconds per record of a large drop that are spent outside the work units."""

    job: float = 0
    checks: float = 2e-5
    """The time of the output's checks. The default is an assumption."""


class Rates(BaseModel):
    """The measured rates of all jobs on one machine."""

    machine: str = ""
    workers_start: float = 0
    """The extra start-up seconds of a training that launches separate workers."""
    jobs: dict[str, Rate] = {}
    """The rates by the job's module name below `jobs`. The key of a part of a job is `<job>+<part>`."""
    large_drops: dict[str, SerialRate] = {}
    """The rates that `bench/orchestration/growth.py` has measured. Small runs may underestimate them."""

    def of(self, job: str) -> Rate:
        """Return the rate for a key of `jobs`. An unmeasured job gets `ASSUMED`, and a part is free."""
        return self.jobs.get(job, _FREE if "+" in job else ASSUMED)


def read_rates() -> Rates:
    """Read the rates that nextscale ships."""
    return Rates.model_validate_json(RATES.read_bytes())


class Observed(NamedTuple):
    """An asset's costs as a home's runs have measured them, per input record and without the start-up.

    A value is None if the runs had too few records to tell it from the start-up.
    """

    kept: float | None = None
    bytes: float | None = None
    """The bytes in the output's folder, which do not include caches."""
    core_seconds: float | None = None
    """The total CPU time, which includes any networks that ran on a CPU."""
    serial_seconds: float | None = None
    gpu_seconds: float | None = None
    """The time for which the workers had a GPU. It is 0 if they had none."""
