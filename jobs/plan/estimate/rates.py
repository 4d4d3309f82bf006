"""Define the measured costs of each job apart from its networks, such as start-up and time per record.

`bench/orchestration/plan.py` measures them and writes `rates.json`.
"""

from __future__ import annotations

from pathlib import Path

from pydantic import BaseModel

RATES = Path(__file__).with_name("rates.json")


class Rate(BaseModel):
    """The measured start-up time, processing time and output size of one job."""

    start: float = 0
    """The seconds that the job takes when it has no records to process."""
    per_record: float = 0
    per_megapixel: float = 0
    """The CPU core-seconds per megapixel of input. `per_record` is in core-seconds too."""
    kept: float = 1
    """The number of records that the job outputs for each record that it reads."""
    bytes: float = 0
    """The output bytes per record, not counting copies of images."""


ASSUMED = Rate(start=5, per_record=0.02, bytes=200)
"""The rate assumed for jobs that were not measured, such as fetching: 50 records per second and core."""


class Rates(BaseModel):
    """The measured rates of all jobs on one machine."""

    machine: str = ""
    workers_start: float = 0
    """The extra start-up seconds of a training that launches separate workers."""
    jobs: dict[str, Rate] = {}

    def of(self, job: str) -> Rate:
        """Return a job's measured rate, or the assumed default. `job` is its module name below `jobs`."""
        return self.jobs.get(job, ASSUMED)
