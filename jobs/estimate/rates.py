"""What jobs take besides their networks. `bench/orchestration/plan.py` measures it into `rates.json`."""

from __future__ import annotations

from pathlib import Path

from pydantic import BaseModel

RATES = Path(__file__).with_name("rates.json")


class Rate(BaseModel):
    """Of one job."""

    start: float = 0
    """Seconds that it takes with nothing to do."""
    per_record: float = 0
    per_megapixel: float = 0
    """Both in seconds of one core."""
    kept: float = 1
    """Records that it passes on, for each that it reads."""
    bytes: float = 0
    """For each record, without copies of pictures."""


ASSUMED = Rate(start=5, per_record=0.02, bytes=200)
"""For jobs that were not measured, such as fetching: 50 records per second and core."""


class Rates(BaseModel):
    """Of all jobs, on one machine."""

    machine: str = ""
    workers_start: float = 0
    """Seconds that a training takes longer to start if it has workers."""
    jobs: dict[str, Rate] = {}

    def of(self, job: str) -> Rate:
        """The rate of a job, by its module below `jobs`."""
        return self.jobs.get(job, ASSUMED)
