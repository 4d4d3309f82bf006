"""`clean` and the commands that only read work in a home whose disk has no free block."""

import errno
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.pipelines.cli.command_batch import run_commands
from tests.releases.old_homes import unpack_release
from tests.waiting import DEADLINE_SECONDS, child_process, wait_for_line, wait_for_process

pytestmark = pytest.mark.integration

STALE = "home/curated/t2i/filtered/t2i-0000/0123456789abcdef"

RUN = """
import sqlite3, sys
import dagster as dg
from nextscale.assets.execution.killed import living
from nextscale.pipelines.workspace.home import resume

instance = resume(None).open_instance()
# While this connection is open, the new run is only in the write-ahead log.
reader = sqlite3.connect(f"{instance.root_directory}/history/runs.db")
reader.execute("SELECT * FROM runs").fetchall()
run = instance.add_run(dg.DagsterRun("my_job", status=dg.DagsterRunStatus.STARTED))
with living(instance, run.run_id):
    print("started", flush=True)
    sys.stdin.read()
    instance.report_run_failed(run)
"""


class Disk:
    """A small tmpfs that is mounted in a private namespace. It also holds the user's caches and TMPDIR."""

    def __init__(self, mount, pid):
        self.mount = mount
        self.files = Path(f"/proc/{pid}/root{mount}")
        """The mounted folder as the test's process reaches it."""
        self.prefix = ["nsenter", f"--target={pid}", "--mount"]
        places = dict.fromkeys(("TMPDIR", "XDG_CACHE_HOME", "XDG_STATE_HOME"), str(mount))
        self.environment = os.environ | places | {"NEXTSCALE_HOME": str(mount / "home")}

    def fill(self):
        assert shutil.disk_usage(self.files).total <= 64 << 20
        with (self.files / "filler").open("ab", buffering=0) as file, pytest.raises(OSError) as raised:  # noqa: PT011
            file.writelines(bytes(4096) for _ in range(1 << 15))
        assert raised.value.errno == errno.ENOSPC

    def run(self, *commands):
        return run_commands(commands, self.prefix, env=self.environment)

    @contextmanager
    def start_run(self):
        """Start a Dagster run that lasts until its input is closed."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with child_process(
            [*self.prefix, sys.executable, "-c", RUN], env=self.environment, **pipes
        ) as process:
            wait_for_line(process.stdout, "the run to start", "started")
            yield process


@pytest.fixture
def disk(tmp_path, tmp_path_factory):
    """A disk with a trained home, which has one stale output."""
    if (
        not (shutil.which("nsenter") and shutil.which("unshare"))
        or subprocess.run(["unshare", "--mount", "true"]).returncode
    ):
        pytest.skip("a private mount namespace needs root, `unshare` and `nsenter`")
    (mount := tmp_path / "disk").mkdir()
    script = 'mount -t tmpfs -o size=64m tmpfs "$0" && echo mounted && exec cat'
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with child_process(["unshare", "--mount", "sh", "-c", script, mount], **pipes) as holder:
        wait_for_line(holder.stdout, "the disk to be mounted")
        disk = Disk(mount, holder.pid)
        project = unpack_release("0.3.0", tmp_path_factory.getbasetemp())
        for name in ("home", "images", "qwen"):
            shutil.copytree(project / name, disk.files / name)
        (disk.files / STALE).mkdir()
        (disk.files / STALE / "unfinished").write_text("data")
        yield disk


def test_a_home_that_cannot_be_migrated_on_a_full_disk_is_left_as_it_was(disk):
    before = {path: path.read_bytes() for path in (disk.files / "home").rglob("*") if path.is_file()}
    disk.fill()
    (refused,) = disk.run(["status"])
    assert refused.code == 1
    assert f"{disk.mount}/home/" in refused.errors
    assert "the disk is full" in refused.errors
    assert {path: path.read_bytes() for path in (disk.files / "home").rglob("*") if path.is_file()} == before


def test_reading_and_cleaning_need_no_space(disk, tmp_path):
    disk.run(["status"])  # This migrates the home.
    disk.fill()
    reading = [
        ["status"],
        ["models"],
        ["trace", "04.png"],
        ["compare"],
        ["plan"],
        ["inspect", disk.mount / "images"],
        ["forget", "04.png", "--dry-run"],
        ["generate", "a red circle", "-o", tmp_path / "image.png"],
        ["export", "--step", "8", "-o", tmp_path / "model"],
        ["export-dataset", "-o", tmp_path / "dataset"],
        ["clean", "--dry-run"],
    ]
    *read, refused, cleaned = disk.run(*reading, ["run"], ["clean", "--yes", "--stale", "--checkpoints"])
    for command, result in zip(reading, read, strict=True):
        assert result.code == 0, (command, result.errors)
    assert "fresh" in read[0].out
    assert "the disk is full" in refused.errors
    assert cleaned.code == 0, cleaned.errors
    assert not (disk.files / STALE).exists()
    assert shutil.disk_usage(disk.files).free > 0


def test_clean_refuses_during_a_run_and_works_after_its_kill(disk):
    with disk.start_run() as process:
        disk.fill()
        (refused,) = disk.run(["clean", "--yes"])
        assert "my_job is running" in refused.errors
        assert (disk.files / STALE).exists()
        process.kill()
    assert (disk.files / "home/dagster/history/runs.db-wal").stat().st_size > 0
    disk.fill()
    (cleaned,) = disk.run(["clean", "--yes"])
    assert cleaned.code == 0, cleaned.errors
    assert not (disk.files / STALE).exists()


def test_a_run_that_could_not_record_its_failure_does_not_block_clean(disk):
    with disk.start_run() as process:
        disk.fill()
        _, errors = process.communicate(timeout=DEADLINE_SECONDS)
        assert wait_for_process(process, "the run") != 0
        assert b"sqlite3.OperationalError" in errors
    disk.fill()
    (cleaned,) = disk.run(["clean", "--yes"])
    assert cleaned.code == 0, cleaned.errors


READ_LOG = """
import sys
from pathlib import Path
from nextscale.infra.files.sqlite_reading import connect_for_reading
database = connect_for_reading(Path(sys.argv[1]))
print(database.execute("SELECT status FROM runs WHERE pipeline_name = 'my_job'").fetchall())
"""


@pytest.mark.chaos
def test_a_read_only_disk_with_the_log_of_a_killed_run_is_read_completely(disk):
    with disk.start_run() as process:
        process.kill()
    subprocess.run([*disk.prefix, "mount", "-o", "remount,ro", disk.mount], check=True)
    command = [*disk.prefix, sys.executable, "-c", READ_LOG, disk.mount / "home/dagster/history/runs.db"]
    assert subprocess.run(command, capture_output=True, text=True).stdout == "[('STARTED',)]\n"
    *read, refused = disk.run(["status"], ["plan"], ["clean", "--dry-run"], ["clean", "--yes"])
    assert [one.errors for one in read if one.code] == []
    assert "the home is read-only (its disk is mounted read-only)" in refused.errors
