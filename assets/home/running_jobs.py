"""This module shares the progress of a home's running jobs with `nextscale status` in another process.

The process that runs a job holds a liveness file (`infra/system/alive.py`) for its output, and writes the
job's progress into that file's note. A killed job therefore stops being shown at once. Importing this module
does not import Dagster.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from pydantic import BaseModel, ValidationError

from nextscale.infra.config.settings import dagster_home
from nextscale.infra.job import JobSpec
from nextscale.infra.launching.job_progress import JobProgress, ProgressSnapshot
from nextscale.infra.system.alive import read_live_notes, replace_note

FOLDER = "at_work"
"""The name of the folder for the liveness files of running jobs, next to Dagster's history."""

WRITE_SECONDS = 1.0
"""The number of seconds between two updates of the progress in a job's liveness file."""


class RunningJob(BaseModel, ser_json_inf_nan="constants"):
    """A running job's latest progress, with the asset, partition and fingerprint of its output."""

    asset: str
    partition: str | None
    fingerprint: str
    progress: ProgressSnapshot

    def writes_to(self, asset: str, partition: str | None, folder: str | None) -> bool:
        """Return whether this job builds the given output.

        Only the folder's last part is compared, because the home may have another path in the job's process.
        """
        is_same_asset = (asset, partition) == (self.asset, self.partition)
        return is_same_asset and folder is not None and folder.endswith(f"/{self.fingerprint}")


@contextmanager
def publishing_progress(descriptor: int, spec: JobSpec[Any], progress: JobProgress) -> Iterator[None]:
    """Write a job's progress to its open liveness file once a second, while the `with` block runs."""
    finished = threading.Event()

    def write_note() -> None:
        job = RunningJob(
            asset=spec.asset,
            partition=spec.partition,
            fingerprint=spec.fingerprint,
            progress=progress.snapshot(),
        )
        with suppress(OSError):  # A full disk must not end the job here.
            replace_note(descriptor, job.model_dump_json())

    def keep_writing() -> None:
        while not finished.wait(WRITE_SECONDS):
            write_note()

    write_note()
    thread = threading.Thread(target=keep_writing, name="job-note", daemon=True)
    thread.start()
    try:
        yield
    finally:
        finished.set()
        thread.join()


def find_running_jobs(home: str) -> list[RunningJob]:
    """Return all jobs that are running in a home, for any user and recipe. This writes nothing.

    For a home in an object store, only the jobs that were started on this machine are found.
    """
    jobs = []
    for note in read_live_notes(Path(dagster_home(home), FOLDER)):
        with suppress(ValidationError):  # The job has not written its note yet.
            jobs.append(RunningJob.model_validate_json(note))
    return jobs
