"""Progress within a unit of work, on its way from a worker to the job's reporter."""

from pathlib import Path

import pytest
from tests.waiting import wait_until

from nextscale.infra.launching.job_progress import JobProgress
from nextscale.jobs.common.runtime import unit_progress
from nextscale.jobs.common.runtime.unit_progress import FOLDER, JobCounter, advance_to, track, tracking_unit


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(unit_progress, "LOCAL_SECONDS", 0.005)
    monkeypatch.setattr(unit_progress, "REMOTE_SECONDS", 0.05)


def wait_for_count(report, count):
    wait_until(lambda: report.snapshot().done == count, f"the count {count}", details=report.snapshot)


@pytest.fixture(params=["folder", pytest.param("bucket", marks=pytest.mark.integration)])
def output(request, tmp_path):
    return str(tmp_path) if request.param == "folder" else request.getfixturevalue("s3_root")


def test_running_units_add_to_the_finished_ones(output):
    report = JobProgress()
    with JobCounter(output, {"a": 40, "b": 50_000}, 50_100, report, "images") as counter:
        assert report.snapshot().done == 60
        with tracking_unit(output, "a", 40):
            for number in track(range(40)):
                if number == 7:
                    wait_for_count(report, 67)
            wait_for_count(report, 99)  # The last item counts when the receipt is there.
        counter.finish_unit("a")
        with tracking_unit(output, "b", 50_000):
            advance_to(1, 4)
            wait_for_count(report, 12_600)
        counter.finish_unit("b")
    assert report.snapshot().done == 50_100


def test_the_files_of_a_killed_run_do_not_count_and_none_stay(tmp_path):
    (tmp_path / FOLDER).mkdir()
    (tmp_path / FOLDER / "a").write_text("." * 900)
    report = JobProgress()
    with (
        JobCounter(str(tmp_path), {"a": 10, "b": 10}, 20, report, "images"),
        tracking_unit(str(tmp_path), "b", 10),
    ):
        advance_to(2)
        wait_for_count(report, 2)
    assert not list(tmp_path.iterdir())


def test_outside_a_unit_the_items_just_pass():
    assert list(track("abc")) == ["a", "b", "c"]
    assert not Path(FOLDER).exists()
