"""How far a training is: seen while it runs, at once after its death, and by those who can only read."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp
from types import SimpleNamespace

import pytest
from tests.pipelines.cli.test_cli_read_only import only_reading
from tests.waiting import child_process, wait_until

from nextscale.infra.files import storage
from nextscale.infra.system.alive import SILENCE_SECONDS
from nextscale.jobs.common.training.reporting import progress
from nextscale.jobs.common.training.reporting.progress import (
    FILE,
    Progress,
    Standing,
    read_progress,
    read_standing,
    shown_progress,
)

TRAIN = """
import sys, time
from nextscale.jobs.common.training.reporting import progress
progress.WRITE_SECONDS = 0.01
with progress.shown_progress(sys.argv[1]) as show:
    show(6, 10)
    time.sleep(600)
"""


@pytest.fixture
def output() -> Iterator[str]:
    """A folder that everybody may read, other than `tmp_path`."""
    folder = Path(mkdtemp())
    folder.chmod(0o755)
    yield str(folder / "run")
    shutil.rmtree(folder)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """A monotonic clock that advances only when the test adds to `now`."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now, time=time.time)
    monkeypatch.setattr(progress, "time", clock)
    return clock


def save(output: str, step: int, processes: int, finished: int) -> None:
    """The receipts of a checkpoint, of which some processes may not have written theirs."""
    receipt = {"history": "", "processes": processes, "metrics": "", "sha256": {}}
    for rank in range(finished):
        uri = storage.join(output, "checkpoints", f"step-{step:08d}", f"rank-{rank:05d}.json")
        storage.publish_bytes(uri, json.dumps(receipt).encode())


def reaches(output: str, step: int) -> Standing:
    """Where a training stands, once it tells a step."""

    def read_at_step() -> Standing | None:
        found = read_standing(output)
        return found if found and found.step == step else None

    return wait_until(read_at_step, f"the progress file to show step {step}")


def test_the_progress_names_the_commit_of_the_checkout(output: str) -> None:
    found = subprocess.run(
        ["git", "rev-parse", "HEAD"], cwd=Path(__file__).parent, capture_output=True, text=True
    )
    if found.returncode:
        pytest.skip("needs a git checkout")
    with shown_progress(output) as show:
        show(1, 10)
    assert read_progress(output).commit.startswith(found.stdout[:12])


def test_a_killed_training_is_dead_at_once_and_stands_at_its_last_whole_checkpoint(output: str) -> None:
    with child_process([sys.executable, "-c", TRAIN, output]) as process:
        assert reaches(output, 6) == Standing(True, 6, 10, None)
        with only_reading(Path(output)):
            assert read_standing(output) == Standing(True, 6, 10, None)
        process.kill()
    assert read_standing(output) == Standing(False, 0, 10, None)
    save(output, 2, processes=2, finished=2)
    save(output, 4, processes=2, finished=1)
    with only_reading(Path(output)):
        assert read_standing(output) == Standing(False, 2, 10, None)


def test_the_time_left_follows_from_the_latest_steps(
    output: str, clock: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress, "WRITE_SECONDS", 0.01)
    with shown_progress(output) as show:
        show(11, 100)
        clock.now += 3
        show(12, 100)
        assert reaches(output, 12).seconds_left == 3 * 88
    assert read_standing(output) == Standing(False, 0, 100, None)


def test_the_time_of_all_runs_adds_up(output: str, clock: SimpleNamespace) -> None:
    assert read_progress(output) is None
    for seconds in (3, 4):
        with shown_progress(output):
            clock.now += seconds
        clock.now += 100  # the time between runs does not count
    assert read_progress(output).spent == 7


@pytest.mark.parametrize("where", ["bucket", "folder"])
def test_a_training_on_another_machine_is_dead_after_a_long_silence(
    where: str, s3_root: str, output: str
) -> None:
    place = s3_root + "/run" if where == "bucket" else output
    assert read_standing(place) is None

    def write(age: float) -> None:
        told = Progress(machine="another", time=time.time() - age, step=3, steps=10)
        storage.publish_bytes(storage.join(place, FILE), told.model_dump_json().encode())

    write(age=1)
    assert read_standing(place) == Standing(True, 3, 10, None)
    write(age=SILENCE_SECONDS + 60)
    assert read_standing(place) == Standing(False, 0, 10, None)


@pytest.mark.integration
def test_a_training_in_a_bucket_is_seen_until_it_ends(s3_root: str) -> None:
    with shown_progress(s3_root + "/run"):
        assert read_standing(s3_root + "/run") == Standing(True, 0, None, None)
    assert read_standing(s3_root + "/run") == Standing(False, 0, None, None)


def test_a_training_goes_on_without_the_file(full_disk: Path) -> None:
    (full_disk / "much").write_bytes(bytes(2**20 - 2**14))
    with shown_progress(str(full_disk / "run")) as show:
        show(1, 2)
