"""A stage launched from its form in a real browser, cancelled, and launched again."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import dagster as dg
import pytest
from selenium import webdriver
from tests.forked_workers import descendants, warm_python
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click, sees, wait_on_page
from tests.pipelines.test_scheduling import COMMAND, ENDS, REPOSITORY, Served, serve, start_home
from tests.waiting import wait_for_exit

from nextscale.assets.home.project import Project
from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.config.settings import prepare_dagster_home
from nextscale.jobs.common.training.reporting.progress import read_standing

pytestmark = pytest.mark.chaos

JOB = "train_pretrain_256"
STEPS, OFTEN = 120, 10
LONGER = [
    "stages.pretrain_256.workers=2",
    "stages.pretrain_256.packs_per_step=2",
    f"stages.pretrain_256.steps={STEPS}",
    f"stages.pretrain_256.checkpoint_every={STEPS}",
]


@pytest.fixture(scope="module")
def project(ray_session: None, tmp_path_factory: pytest.TempPathFactory) -> Project:
    """A home in which everything is made that the stage needs, but not its packs."""
    project = start_home(tmp_path_factory.mktemp("home"), *LONGER)
    make(project, "+tokens/t2i,+tokenizer/decoder,+training/alignment")
    return project


@pytest.fixture(scope="module")
def undisturbed(project: Project, tmp_path_factory: pytest.TempPathFactory) -> dict[str, bytes]:
    """What the stage's training publishes when nothing disturbs it, in a copy of the home.

    Its recipe has what the form has there: at each checkpoint, the loss of held-out documents is measured.
    """
    copy = tmp_path_factory.mktemp("copy") / "home"
    shutil.copytree(project.home, copy)
    stages = dict(project.recipe.stages)
    stages["pretrain_256"] = stages["pretrain_256"].model_copy(update={"checkpoint_every": OFTEN})
    recipe = project.recipe.model_copy(update={"stages": stages})
    make(Project(recipe, str(copy)), "packs/pretrain_256,training/pretrain_256")
    return published(copy)


def make(project: Project, selection: str) -> None:
    with dg.DagsterInstance.from_config(prepare_dagster_home(project.home)) as instance:
        list(materialize_stale(project, instance, selection))


def published(home: Path) -> dict[str, bytes]:
    (manifest,) = home.glob("checkpoints/pretrain_256/*/manifest.parquet")
    files = [manifest, *manifest.parent.glob("data/*"), *manifest.parent.glob("model/*")]
    return {str(file.relative_to(home)): file.read_bytes() for file in files}


def launch(browser: webdriver.Chrome, served: Served, change: tuple[str, str], job: str = JOB) -> str:
    """Launch the stage from its form after a change there, which opens the run's page; the id of the run."""
    place = f"{REPOSITORY['repositoryLocationName']}/jobs/{job}"
    browser.get(f"http://127.0.0.1:{served.port}/dagster/locations/{place}")
    sees(browser, ["Materialize"])
    browser.execute_script("""
        const all = [...document.querySelectorAll('button')];
        all[all.findIndex(button => button.innerText.startsWith('Materialize')) + 1].click();
    """)
    click(browser, "Open launchpad", "[role=menuitem]")
    edit = """
        const editors = [...document.querySelectorAll('.CodeMirror')].map(node => node.CodeMirror);
        const form = editors.find(editor => editor.getValue().includes(arguments[0]));
        if (form) form.setValue(form.getValue().replace(arguments[0], arguments[1]));
        return Boolean(form);
    """
    wait_on_page(browser, lambda: browser.execute_script(edit, *change), f"{change[0]!r} in the launchpad")
    known = runs(served, job)
    click(browser, "Materialize", "button[role=button]")
    (run,) = wait_on_page(browser, lambda: runs(served, job) - known, f"a new run of {job}")
    return run


def runs(served: Served, job: str) -> set[str]:
    """The ids of all runs of the stage's job."""
    return {run.run_id for run in served.instance.get_runs(dg.RunsFilter(job_name=job))}


def standing(project: Project) -> dict[str, Any] | None:
    """What `nextscale status` tells about the stage's training."""
    command = [warm_python(), COMMAND, "status", "--json", "--home", project.home]
    done = subprocess.run(command, capture_output=True, text=True, check=True, env=dict(os.environ))
    rows = {row["asset"]: row["training"] for row in json.loads(done.stdout)["assets"]}
    found: dict[str, Any] | None = rows["training/pretrain_256"]
    return found


def first_step(served: Served, run: str) -> int:
    """The first step that the log of a run tells."""
    lines = [entry.user_message for entry in served.instance.all_logs(run)]
    return next(int(found[1]) for line in lines if (found := re.match(rf"(\d+) of {STEPS} steps", line)))


@pytest.mark.core
def test_a_cancelled_training_stops_and_goes_on_when_it_is_launched_again(
    project: Project, undisturbed: dict[str, bytes], browser: webdriver.Chrome
) -> None:
    often = (f"checkpoint_every: {STEPS}", f"checkpoint_every: {OFTEN}")
    with serve(Path(project.home)) as served:
        run = launch(browser, served, often)
        # A page that still shows the run as starting would offer only to force its end.
        assert served.wait(run, dg.DagsterRunStatus.STARTED, *ENDS) == dg.DagsterRunStatus.STARTED
        browser.get(f"http://127.0.0.1:{served.port}/dagster/runs/{run}")
        click(browser, "Terminate")
        sees(browser, ["Terminate 1 run"])
        folder = Path(project.home, "checkpoints/pretrain_256")
        wait_on_page(
            browser, lambda: list(folder.glob("*/checkpoints/step-*/rank-00001.json")), "a checkpoint"
        )
        processes = descendants(served.process_of(run))
        assert descendants(served.process_of(run), named="ray::RayTrainWorker")
        (output,) = folder.iterdir()
        running = read_standing(str(output))
        click(browser, "Terminate 1 run")
        assert served.wait(run, *ENDS) == dg.DagsterRunStatus.CANCELED
        wait_for_exit([one.pid for one in processes], "the processes of the cancelled run")
        assert running is not None
        assert running.running
        interrupted = standing(project)
        assert interrupted is not None
        assert not interrupted["running"]
        assert 0 < interrupted["step"] < STEPS
        again = launch(browser, served, often)
        browser.get("about:blank")  # the page of a running run keeps the browser busy
        assert served.wait(again, *ENDS) == dg.DagsterRunStatus.SUCCESS
        assert first_step(served, again) > interrupted["step"]
    assert published(Path(project.home)) == undisturbed


def test_reinforcement_is_launched_with_actors_and_draws_its_curves(
    project: Project, browser: webdriver.Chrome, tmp_path: Path
) -> None:
    section = "reinforcement={level: tiny, prompts: 40, steps: 3, prompts_per_step: 2, learning_rate: 1e-4}"
    project = start_home(shutil.copytree(project.home, tmp_path / "home"), section)
    make(project, "+tokenizer/decoder,+training/pretrain_256")
    with serve(Path(project.home)) as served:
        run = launch(browser, served, ("rollout_actors: 0", "rollout_actors: 1"), "train_rl")
        assert served.wait(run, *ENDS) == dg.DagsterRunStatus.SUCCESS
        browser.get(f"http://127.0.0.1:{served.port}/dagster/assets/training/rl")
        click(browser, "Plots")
        sees(browser, ["reward/claims", "diversity"])
