"""SIGKILL in the phases of the recipe `nextflow`, then the same command: the same bytes as without a kill."""

import signal
import subprocess

import pytest
from tests.forked_workers import kill_group, warm_python
from tests.nextflow_inputs import write_nextflow_inputs
from tests.pipelines.test_run_kill import NEVER_FINISHING, finished_checkpoints, published
from tests.unified_inputs import as_options, name_sources
from tests.waiting import DEADLINE_SECONDS, JOB_DEADLINE_SECONDS, child_process, wait_until

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("forked_python")]

KILLED = {"text/replay": "curated/text/replay", "training/pretrain_large": "checkpoints/pretrain_large"}
"""The assets in which the run is killed, in their order, and their folders."""


def test_a_kill_while_writing_texts_and_while_training_changes_no_byte(tmp_path):
    overrides = write_nextflow_inputs(tmp_path) | name_sources(tmp_path, "t2i")
    overrides |= {"stages.pretrain_large.steps": 60, "replay.texts": {"count": 200, "tokens": 12}}

    def start(home, held=""):
        command = [warm_python(), "-c", NEVER_FINISHING, held, "run", "--recipe=nextflow", f"--home={home}"]
        options = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE, "text": True}
        return child_process(
            [*command, *as_options(overrides)], stop_signal=signal.SIGTERM, start_new_session=True, **options
        )

    def finish(home):
        with start(home) as run:
            _, log = run.communicate(timeout=JOB_DEADLINE_SECONDS)
        assert run.returncode == 0, log
        return published(home)

    home = tmp_path / "killed"
    for asset, name in KILLED.items():
        folder = home / name
        with start(home, asset) as run:
            try:
                wait_until(
                    lambda folder=folder: finished_checkpoints(folder) or any(folder.rglob("units/*.json")),
                    f"a checkpoint or a finished unit of {asset}",
                    seconds=JOB_DEADLINE_SECONDS,
                    process=run,
                )
            finally:
                kill_group(run)
                print(run.communicate(timeout=DEADLINE_SECONDS)[1])
        assert not any(folder.rglob("manifest.parquet"))
    assert 0 < max(finished_checkpoints(folder)) < 60, "the kill must interrupt the training"
    assert finish(home) == finish(tmp_path / "undisturbed")
