"""SIGKILL while `continue` takes in changed data, then the same command: the same bytes as without a kill."""

import shutil
import signal
import subprocess

import pytest
from tests.forked_workers import kill_group, warm_python
from tests.pipelines.inbox import add_images
from tests.pipelines.test_random_changes import RECIPE
from tests.pipelines.test_run_kill import NEVER_FINISHING, finished_checkpoints, published
from tests.waiting import DEADLINE_SECONDS, JOB_DEADLINE_SECONDS, child_process, wait_until

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("forked_python")]

KILLED = {
    "t2i/scored": "curated/t2i/scored",
    "tokens/t2i": "tokens/t2i",
    "packs/finetune": "packs/finetune",
    "training/finetune": "checkpoints/finetune",
}
CONTINUE = ("continue", "--steps=3")


def test_a_kill_during_an_update_changes_no_byte(tmp_path):
    def start(home, arguments, held=""):
        command = [warm_python(), "-c", NEVER_FINISHING, held, *arguments, f"--home={home}"]
        options = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE, "text": True, "cwd": tmp_path}
        return child_process(command, stop_signal=signal.SIGTERM, start_new_session=True, **options)

    def finish(home, arguments):
        with start(home, arguments) as run:
            _, log = run.communicate(timeout=JOB_DEADLINE_SECONDS)
        assert run.returncode == 0, log
        return published(home)

    def count_finished(folder):
        return len(finished_checkpoints(folder) or [*folder.rglob("units/*.json")])

    home, photos = tmp_path / "killed", tmp_path / "photos"
    add_images(photos, *range(1, 9))
    settings = ("sources.edit=null", "sources.web=null", "sources.t2i.shard_records=64", "tokens.min_psnr=0")
    finish(home, ("run", *RECIPE, *(f"--set={one}" for one in settings)))
    undisturbed = shutil.copytree(home, tmp_path / "undisturbed", symlinks=True)
    add_images(photos, 0)
    (photos / "004.png").write_bytes(b"damaged")
    (photos / "005.txt").write_text("a cat with number 005")
    for asset, name in KILLED.items():
        before = count_finished(home / name)
        with start(home, CONTINUE, asset) as run:
            try:
                wait_until(
                    lambda name=name, before=before: count_finished(home / name) > before,
                    f"a checkpoint or a finished unit of {asset}",
                    seconds=JOB_DEADLINE_SECONDS,
                    process=run,
                )
            finally:
                kill_group(run)
                print(run.communicate(timeout=DEADLINE_SECONDS)[1])
    (receipt,) = home.glob("checkpoints/finetune/*/checkpoints/step-00000005/rank-*.json")
    receipt.unlink()  # as if the kill had come while the checkpoint was written
    assert finish(home, CONTINUE) == finish(undisturbed, CONTINUE)
