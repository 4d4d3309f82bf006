"""The Training page shows what became of a stopped or failed training, and how to go on."""

import pytest
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import sees, wait_on_page
from tests.pipelines.pages.served import serve_pages as serve_pages
from tests.pipelines.pages.test_pages import addresses, visit
from tests.releases.old_homes import RELEASES, OldProject

from nextscale.jobs.common.training.reporting import progress
from nextscale.pipelines.pages.common.running_command import Told

pytestmark = pytest.mark.integration

LAST_STEP = "return document.querySelector('training-charts').charts[0].answers[0]?.steps"


@pytest.fixture
def project(tmp_path, tmp_path_factory, monkeypatch, capfd):
    return OldProject(RELEASES[-1], tmp_path, tmp_path_factory, monkeypatch, capfd)


def test_a_stopped_training_has_a_button_to_resume_it(project):
    with visit(project.home) as visitor:
        assert ">Resume<" not in visitor.read("/training/activity", run=_find_run(project))
        folder = project.interrupt_last_training()
        panel = visitor.read("/training/activity", run=_find_run(project))
    assert f'name="model" value="pretrain/{folder.name[:8]}">Resume<' in panel


def test_a_training_that_waits_to_resume_is_queued_once(project, monkeypatch):
    monkeypatch.setattr("nextscale.pipelines.pages.training.launch_queue.LaunchQueue.advance", lambda _: None)
    form = {"model": f"pretrain/{project.interrupt_last_training().name[:8]}"}
    with visit(project.home) as visitor:
        assert ">Resume<" in visitor.read("/training")
        for _ in range(2):
            page = visitor.post("/training/continue", data=form).raise_for_status().text
        assert (">Resume<" in page, "resuming" in page) == (False, True)
        assert len(visitor.site.commands.queue.read()) == 1


def test_a_stopped_command_gives_no_advice_for_a_terminal(project, monkeypatch):
    told = Told("nextscale run", "interrupted: run the same command again to continue", 130)
    monkeypatch.setattr("nextscale.pipelines.pages.common.commands.Commands.told", lambda _: told)
    with visit(project.home) as visitor:
        above_log = visitor.read("/training/activity").partition('<details id="output"')[0]
    assert ("Its finished work is kept" in above_log, "same command" in above_log) == (True, False)


def test_curves_and_samples_go_on_when_a_stopped_training_is_resumed(
    project, browser, serve_pages, monkeypatch
):
    folder = project.interrupt_last_training()
    monkeypatch.setattr(progress, "WRITE_SECONDS", 0.1)
    browser.get(f"{serve_pages(project.home)}/training")
    wait_on_page(browser, lambda: browser.execute_script(LAST_STEP) == 8, "the curve up to the checkpoint")
    sees(browser, ["Samples appear at the first checkpoint"])
    with progress.shown_progress(str(folder)) as report:
        report(10, 12, {"loss": 1.0})
        wait_on_page(browser, lambda: browser.execute_script(LAST_STEP) == 10, "the curve to go on")
        monkeypatch.setattr("nextscale.pipelines.pages.training.watching.sampled_steps", lambda _: [10])
        monkeypatch.setattr("nextscale.pipelines.pages.training.watching.samples_at", lambda *_: {"new": ""})
        wait_on_page(browser, lambda: browser.find_elements("css selector", "sample-slider img"), "a sample")


def test_a_training_that_ended_without_a_checkpoint_is_a_failed_row_with_its_curve(project):
    run = "pretrain/0123456789abcdef"
    with progress.shown_progress(str(project.home / "checkpoints" / run)) as report:
        for step in (1, 2, 3):
            report(step, 8, {"loss": 10.0**step})
    with visit(project.home) as visitor:
        panel, table = visitor.read("/training/activity", run=run), visitor.read("/training/all")
        assert ("badge failed" in panel, "Will resume" in panel, ">Resume<" in panel) == (True, False, False)
        curve = visitor.get("/training/series", params={"run": run, "metric": "loss"}).json()
        assert curve["values"] == [[1, 2, 3], [10, 100, 1000]]
        assert table.count("badge failed") == 1
        assert visitor.get(*addresses(table, "/training/curve")).headers["content-type"] == "image/png"
        assert "badge failed" not in visitor.read("/training/all", words="finished")


def _find_run(project):
    (folder,) = (project.home / "checkpoints/pretrain").iterdir()
    return f"pretrain/{folder.name}"
