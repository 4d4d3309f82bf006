"""docs/tutorials/web-ui.md in a real browser. Everything that is clicked must be in bold on that page."""

import re
from types import SimpleNamespace

import dagster as dg
import httpx
import pytest
from tests.docs.screenshots import resize, screenshot
from tests.docs.tutorial import Reader, images_folder
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click, sees, text_of, wait_on_page
from tests.pipelines.test_ui_training import launch
from tests.waiting import DEADLINE_SECONDS

import nextscale

pytestmark = pytest.mark.chaos

SWITCH_ON = """
    const switches = [...document.querySelectorAll('[class*=formatSwitch] input')];
    const settled = switches.map(one => one.checked && !one.disabled);
    switches.find(one => !one.checked)?.click();
    return settled;
"""


class Visit:
    """The steps of the page that happen in the browser."""

    def __init__(self, reader, browser, address, instance, root):
        self.reader, self.browser, self.address, self.instance, self.root = (
            reader,
            browser,
            address,
            instance,
            root,
        )
        self.project = nextscale.Project(home=reader.folder / ".nextscale")
        self.clicked = set()

    def press(self, label, kind="button"):
        click(self.browser, label, kind)
        self.clicked.add(label)

    def save(self, name):
        screenshot(self.browser, images_folder(self.root) / f"tutorial-{name}.png", self.root)

    def wait(self, condition, what):
        return wait_on_page(self.browser, condition, what)

    def go_to_dagster(self):
        self.browser.get(self.address)
        self.press("Dagster", "a")

    def runs(self, job):
        return self.instance.get_runs(dg.RunsFilter(job_name=job))

    def finish(self, job, earlier=0):
        """Wait until the job has one run more, and that has succeeded."""
        self.wait(lambda: len(self.runs(job)) > earlier, f"a new run of {job}")
        run = self.runs(job)[0]
        self.wait(lambda: self.instance.get_run_by_id(run.run_id).is_finished, f"the run of {job} to end")
        assert self.instance.get_run_by_id(run.run_id).is_success

    def not_fresh(self):
        return {status.asset for status in self.project.status() if status.state != "fresh"}

    def materialize(self):
        self.wait(
            lambda: self.instance.get_dynamic_partitions("t2i_drops"), "the first drop to be discovered"
        )
        self.go_to_dagster()
        self.press("Materialize all")
        sees(self.browser, ["Failed and missing"])
        assert not self.browser.find_element("xpath", "//button[.='Launch backfill']").is_enabled()
        self.press("All")
        sees(self.browser, ["t2i-0000"])
        self.save("materialize")
        self.press("Launch backfill")
        self.wait(self.instance.get_backfills, "the backfill to be launched")
        self.press("Runs", "a")
        ended = self.wait(
            lambda: [one for one in self.instance.get_backfills() if one.status.name != "REQUESTED"],
            "the backfill to end",
        )
        assert ended[0].status.name == "COMPLETED_SUCCESS"
        assert not self.not_fresh()

    def schedule(self):
        (self.reader.folder / "day-2").rename(self.reader.folder / "hearts/day-2")
        self.go_to_dagster()
        self.press("Automation", "a")
        sees(self.browser, ["nightly", "pack_new_drops"])
        self.wait(lambda: self.browser.execute_script(SWITCH_ON) == [True] * 3, "all three switches to be on")
        self.wait(lambda: self.runs("bring_up_to_date"), "a run of bring_up_to_date")
        self.save("automation")
        self.finish("bring_up_to_date")
        assert self.project.catalogue("t2i/captioned").num_rows == 40
        assert "packs/finetune" not in self.not_fresh()
        assert "training/finetune" in self.not_fresh()
        self.browser.get(self.address)
        sees(self.browser, ["stale"])
        self.save("stale")

    def launch(self, name, value):
        field = self.browser.find_element("name", name)
        field.clear()
        field.send_keys("abc")
        sees(self.browser, [f"{name}: cannot be 'abc'"])
        field.clear()
        field.send_keys(value)
        sees(self.browser, [f"{name}: {value}, instead of", "training/finetune", "in about"])
        self.press("Launch")

    def models(self):
        return self.browser.execute_script(
            "return [...document.querySelectorAll('[data-model]')].map(row => row.dataset.model)"
        )

    def train(self):
        assert len(self.runs("pack_finetune")) == 1
        assert not self.runs("train_finetune")
        self.browser.get(self.address)
        self.press("Training", "nav a")
        self.launch("steps", "200")
        sees(self.browser, ["nextscale run"])
        second = httpx.post(
            f"{self.address}/training/launch", data={"stage": "finetune"}, timeout=DEADLINE_SECONDS
        )
        assert second.status_code == 400
        assert "is still" in second.text

        def reload_shows_step_50():
            self.browser.refresh()
            text = text_of(self.browser)
            assert "Launch a training" in text
            return "step 50" in text

        self.wait(reload_shows_step_50, "the second checkpoint, at step 50")
        sees(self.browser, ["of 200", "min left", "Held-out loss", "step 75"])
        self.save("training")
        self.press("Stop with a checkpoint")
        sees(self.browser, ["was stopped."])
        step = int(re.search(r"stopped at step (\d+)", text_of(self.browser))[1])
        self.press("Resume")
        sees(self.browser, ["has finished."])
        logged = (one.user_message for one in self.instance.all_logs(self.runs("train_finetune")[0].run_id))
        assert next(line for line in logged if line.endswith("of 200 steps")) == f"{step + 1} of 200 steps"
        assert "training/finetune" not in self.not_fresh()

    def compare(self):
        self.launch("learning_rate", "0.0003")
        self.wait(lambda: len(self.models()) == 3, "the third model to be listed")
        sees(self.browser, ["has finished.", "This training exists already"])
        assert self.browser.find_element("name", "learning_rate").get_attribute("value") == "0.0003"
        self.names = self.models()[:2]
        resize(self.browser, 900)
        self.save("trainings")
        for box in self.browser.find_elements("css selector", "[data-model] input")[:2]:
            box.click()
        self.press("Compare the ticked models")
        sees(self.browser, ["learning_rate: 0.0015, instead of 0.0003", "held-out loss", "Samples"])
        resize(self.browser, 1400)
        self.save("compare")
        self.browser.find_element("link text", self.names[0]).click()
        best = self.wait(
            lambda: self.browser.find_elements("css selector", "tr:has(.best) button"),
            "the export button of the best checkpoint",
        )[0]
        name = best.get_attribute("value")
        best.click()
        self.clicked.add("Export")
        sees(self.browser, ["nextscale export", "has finished."])
        (export,) = (self.reader.folder / ".nextscale/exports").iterdir()
        home = self.project.home
        weights = nextscale.load(f"{self.names[0]}@best", home=home).transformer.lm_head.weight
        assert nextscale.load(export).transformer.lm_head.weight.equal(weights.half().float())
        assert export.name == re.sub("[/@]", "-", name)

    def trace(self):
        self.browser.get(self.address)
        self.press("Data", "nav a[href='/data']")
        self.wait(lambda: self.browser.find_elements("name", "source"), "the search field")[0].send_keys(
            "day-2/02"
        )
        sees(self.browser, ["\n1 record\n"])
        self.browser.find_element("css selector", ".wall a").click()
        sees(self.browser, ["packs/finetune: pack", *self.names])
        resize(self.browser, 740)
        self.save("record")
        self.go_to_dagster()
        self.press("Lineage", "a")
        sees(self.browser, ["Global asset lineage", "training"])

    def use_launchpad(self):
        served = SimpleNamespace(port=int(self.address.rpartition(":")[2]), instance=self.instance)
        line = "checkpoint_every: 25"
        earlier = len(self.runs("train_finetune"))
        added = f"{line}\n      learning_rate: 0.002\n      steps: 4"
        launch(self.browser, served, (line, added), "train_finetune")
        self.browser.get(f"{self.address}/training")
        self.finish("train_finetune", earlier)
        self.wait(lambda: len(self.models()) == 4, "the fourth model to be listed")
        sees(self.browser, ["0.002"])


def test_web_ui(browser, tmp_path):
    reader = Reader("web-ui.md", tmp_path)
    with (
        reader.serve(1) as address,
        dg.DagsterInstance.from_config(str(reader.folder / ".nextscale/dagster")) as instance,
    ):
        resize(browser, 640)
        visit = Visit(reader, browser, address, instance, tmp_path)
        visit.materialize()
        visit.schedule()
        visit.train()
        visit.compare()
        visit.trace()
        visit.use_launchpad()
    assert reader.has_finished()
    assert visit.clicked == set(re.findall(r"\*\*(.+?)\*\*", reader.text))
