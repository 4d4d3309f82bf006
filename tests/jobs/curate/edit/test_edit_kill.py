"""A killed run and the same command again: the same files as a run that nobody killed."""

import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from curate.edit.conftest import publish_raw, stages
from tests.forked_workers import kill_group, warm_python
from tests.waiting import JOB_DEADLINE_SECONDS, wait_for_process, wait_until

from nextscale.infra.files.storage import list_files
from nextscale.infra.job import JobSpec
from nextscale.jobs.curate.edit.settings import EditCuration, EditScoreSettings
from nextscale.jobs.ingest.sources.settings import SceneEditsSource

SOURCE = SceneEditsSource(count=1200, shard_records=50)
SCRIPT = """
import sys
from nextscale.infra.job import JobSpec
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.curate.edit.score import run
from nextscale.jobs.curate.edit.settings import EditScoreSettings
run(JobSpec[EditScoreSettings].model_validate_json(sys.argv[1]), SilentReporter())
"""


def start(raw: str, output: Path) -> subprocess.Popen[bytes]:
    spec = JobSpec[EditScoreSettings](
        asset="edit/scored",
        fingerprint="f",
        inputs={"raw/edit": [raw]},
        output=str(output),
        settings=stages(SOURCE, EditCuration())["scored"][2],
    )
    return subprocess.Popen([warm_python(), "-c", SCRIPT, spec.model_dump_json()], start_new_session=True)


@pytest.mark.chaos
def test_a_killed_run_continues_to_the_same_bytes(
    tmp_path: Path, read_all: Callable[[str], dict[str, bytes]]
) -> None:
    raw = publish_raw(SOURCE, tmp_path)
    whole, killed = tmp_path / "whole", tmp_path / "killed"
    assert wait_for_process(start(raw, whole), "the whole run", seconds=JOB_DEADLINE_SECONDS) == 0
    process = start(raw, killed)
    wait_until(lambda: len(list_files(str(killed / "units"))) >= 3, "three finished units", process=process)
    kill_group(process)
    assert not (killed / "manifest.parquet").exists()
    assert 3 <= len(list_files(str(killed / "units"))) < 24
    assert wait_for_process(start(raw, killed), "the resumed run", seconds=JOB_DEADLINE_SECONDS) == 0
    shutil.rmtree(killed / "attempts", ignore_errors=True)  # the log of retries, which is not published
    assert read_all(str(killed)) == read_all(str(whole))
