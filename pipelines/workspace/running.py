"""Mark the outputs of a home that are being built right now."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from nextscale.assets.home.running_jobs import RunningJob
from nextscale.assets.planner.status import StageStatus
from nextscale.jobs.common.training.reporting.progress import Standing, read_standing

_TRAININGS = ("training/", "tokenizer/", "diffusion/")


def mark_running(statuses: Sequence[StageStatus], jobs: Sequence[RunningJob]) -> list[StageStatus]:
    """Return the statuses, with the state `running` for the outputs of these jobs.

    A training also records its progress in its output folder, so it is found even if another machine runs it
    in an object store.
    """

    def is_running(status: StageStatus) -> bool:
        standing = find_standing(status)
        return bool(find_job(status, jobs) or (standing and standing.running))

    return [replace(one, state="running", why="") if is_running(one) else one for one in statuses]


def find_job(status: StageStatus, jobs: Sequence[RunningJob]) -> RunningJob | None:
    """Return the running job that builds the output with this status, or None if there is no such job."""
    return next((job for job in jobs if job.writes_to(status.asset, status.partition, status.folder)), None)


def find_standing(status: StageStatus) -> Standing | None:
    """Return the progress of an unfinished training, or None for any other output."""
    is_unfinished_training = status.asset.startswith(_TRAININGS) and status.counts is None
    return read_standing(status.folder) if status.folder and is_unfinished_training else None
