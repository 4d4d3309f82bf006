"""A run as a user sees it in a terminal, while its jobs are still running."""

import json
import re
import signal
from pathlib import Path

import dagster as dg
import pytest
from tests.infra.launching.test_launch import ray_jobs as ray_jobs
from tests.pipelines.cli.conftest import COMMAND
from tests.terminal import run_on_terminal
from tests.waiting import JOB_DEADLINE_SECONDS, wait_until

import nextscale as api
from nextscale.jobs.common.training.checkpoints.reading import finished_steps
from nextscale.jobs.common.training.launching.stopping import ask_to_stop
from nextscale.jobs.common.training.reporting.progress import running_trainings
from nextscale.pipelines.workspace.home import resume

pytestmark = pytest.mark.integration

RECIPE = str(Path(__file__).with_name("tiny.yaml"))

GATE = """
import os, time

def wait(images, calls=[]):
    calls.append(1)
    while len(calls) == 3 and not os.path.exists({go!r}):
        time.sleep(0.05)
    return [1.0] * len(images)
"""
"""A plug-in that scores two batches, and holds the third until a file exists."""

BAR = r"^  [━─]{%d}  "
HELD_BAR = BAR + r"8/12 records  \S+( s each|/s)  \d+:\d\d:\d\d left$"


def gated_run(folder, *more):
    """Return the arguments of a curation that waits within its only shard until `folder/go` exists."""
    (folder / "gate.py").write_text(GATE.format(go=str(folder / "go")))
    gate = "curation.t2i.scores.slow={target: 'gate.py:wait', min: 0, batch_size: 4}"
    settings = [f"--set={one}" for one in ("sources.t2i.count=12", gate, *more)]
    return ["run", f"--recipe={RECIPE}", f"--home={folder / 'home'}", "--select=t2i/captioned", *settings]


def endless_training(folder):
    """Return the arguments of a fine-tuning that is far too long to finish."""
    settings = (
        "model.pretrained=scenes",
        "sources.t2i={kind: scenes, count: 40, size: 64}",
        "replay.share=0",
        "metrics=null",
        "stages.finetune.steps=100000",
        "stages.finetune.workers=1",
        "stages.finetune.checkpoint_every=2",
        "stages.finetune.packing.held_out=0.2",
        "evaluation.stages=[]",
    )
    return ["run", "--recipe=finetune", f"--home={folder / 'home'}", *(f"--set={one}" for one in settings)]


def latest_run_status(folder):
    with resume(str(folder / "home")).open_instance() as instance:
        return instance.get_runs(limit=1)[0].status


def test_a_running_stage_is_on_the_screen_and_in_status(forked_python, in_process, tmp_path):
    with run_on_terminal([forked_python, COMMAND, *gated_run(tmp_path)], 80, cwd=tmp_path) as terminal:
        terminal.wait_for(HELD_BAR % 20)
        terminal.wait_for(r"^. t2i/score_slow \[t2i-0000\]  asset 2 of \d+  \d+:\d\d:\d\d$")
        assert re.search(r"^t2i/scored \[t2i-0000\]: 12 in = 12 kept", terminal.screen(), re.MULTILINE)

        running = "t2i/score_slow [t2i-0000] is running: 8/12 records, "
        wait_until(lambda: running in in_process("status").stdout, "status to show the progress")
        report = json.loads(in_process("status", "--json").stdout)
        states = {row["asset"]: row["state"] for row in report["assets"]}
        assert (states["t2i/score_slow"], states["t2i/captioned"]) == ("running", "missing")
        assert [(job["asset"], job["done"]) for job in report["running"]] == [("t2i/score_slow", 8)]
        assert [one.asset for one in api.Project().status() if one.state == "running"] == ["t2i/score_slow"]

        terminal.resize(160)
        terminal.wait_for(HELD_BAR % 40)
        (tmp_path / "go").touch()
        assert terminal.wait_for_exit() == 0
    screen = terminal.screen()
    assert screen.count("t2i/score_slow [t2i-0000]: 12 in = 12 kept") == 1
    assert "━" not in screen, "the bars must be erased"
    assert " running" not in in_process("status").stdout
    assert not list((tmp_path / "home").rglob("in_progress"))

    with run_on_terminal([forked_python, COMMAND, "export-dataset", "-o", "out"], cwd=tmp_path) as terminal:
        assert terminal.wait_for_exit() == 0
    assert re.fullmatch(r"out: \d+ captioned images", terminal.screen())


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_a_job_on_a_cluster_shows_its_progress_too(forked_python, ray_jobs, tmp_path):
    arguments = gated_run(tmp_path, "launcher=ray_jobs", f"ray_address={ray_jobs}")
    with run_on_terminal([forked_python, COMMAND, *arguments], 80, cwd=tmp_path) as terminal:
        terminal.wait_for(HELD_BAR % 20)
        terminal.press_ctrl_c()
        assert terminal.wait_for_exit() == 130
    assert latest_run_status(tmp_path) == dg.DagsterRunStatus.CANCELED


@pytest.mark.parametrize("is_killed", [False, True])
def test_ctrl_c_cancels_the_run_and_a_kill_fails_it(forked_python, in_process, tmp_path, is_killed):
    with run_on_terminal([forked_python, COMMAND, *gated_run(tmp_path)], 80, cwd=tmp_path) as terminal:
        terminal.wait_for(HELD_BAR % 20)
        terminal.process.kill() if is_killed else terminal.press_ctrl_c()
        assert terminal.wait_for_exit() == (-signal.SIGKILL if is_killed else 130)
    wait_until(lambda: " running" not in in_process("status").stdout, "status to notice the end")
    if not is_killed:
        assert terminal.screen().endswith("interrupted: run the same command again to continue")
        assert terminal.shows_cursor()
        assert "error" not in terminal.screen().replace("errored", "")
    (tmp_path / "go").touch()
    assert in_process(*gated_run(tmp_path)).returncode == 0
    with resume(str(tmp_path / "home")).open_instance() as instance:
        ending = dg.DagsterRunStatus.FAILURE if is_killed else dg.DagsterRunStatus.CANCELED
        assert {run.status for run in instance.get_runs()} == {dg.DagsterRunStatus.SUCCESS, ending}


@pytest.mark.chaos
def test_a_training_shows_its_losses_and_survives_a_stop_and_a_closed_terminal(in_process, tmp_path):
    command, losses = [COMMAND, *endless_training(tmp_path)], r"^  loss \S+  held-out loss \S+  \S+ tokens/s$"
    with run_on_terminal(command, 80, cwd=tmp_path) as terminal:
        terminal.wait_for(BAR % 20 + r"\d+/100,000 steps  .* left$")
        terminal.wait_for(losses)
        assert re.search(
            r"training/finetune is running: \d+/100,000 steps, .*loss", in_process("status").stdout
        )
        (folder,) = running_trainings(str(tmp_path / "home"))
        ask_to_stop(folder)
        assert terminal.wait_for_exit() == 130
    stopped_at = finished_steps(folder)[-1]
    last_line = f"training stopped at step {stopped_at}, on request; run the same command again to continue"
    assert terminal.screen().replace("\n", "").replace(" ", "").endswith(last_line.replace(" ", ""))
    assert "error:" not in terminal.screen()
    assert latest_run_status(tmp_path) == dg.DagsterRunStatus.CANCELED

    # No checkpoint is due now, so a later one can only come from the hang-up.
    with run_on_terminal(
        [*command, "--set=stages.finetune.checkpoint_every=50000"], cwd=tmp_path
    ) as terminal:
        seen = int(terminal.wait_for(r" (\d+)/100,000 steps  .* left$")[1])
        terminal.close()
        wait_until(
            lambda: terminal.process.poll() is not None, "the run to end", seconds=JOB_DEADLINE_SECONDS
        )
        assert terminal.process.returncode == 130
    assert finished_steps(folder)[-1] >= seen > stopped_at
    assert latest_run_status(tmp_path) == dg.DagsterRunStatus.CANCELED
