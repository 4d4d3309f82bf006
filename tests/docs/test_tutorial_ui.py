"""docs/guide/web-ui.md in a real browser. Everything that is clicked must be in bold on that page."""

import re
import time
from types import SimpleNamespace

import dagster as dg
import pytest
from selenium.webdriver import ActionChains, Keys
from tests.docs.screenshots import resize, screenshot
from tests.docs.tutorial import Reader, images_folder
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click, sees, text_of, wait_on_page
from tests.pipelines.test_ui_training import launch

import nextscale

pytestmark = pytest.mark.chaos

CHART_POINTS = "return document.querySelector('training-charts')?.charts[0].plot?.data[0].length ?? 0"
CHART_END = "return document.querySelector('training-charts').charts[0].plot.scales.x.max"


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

    def find(self, selector):
        return self.wait(lambda: self.browser.find_elements("css selector", selector), selector)[0]

    def fill(self, selector, text):
        self.find(selector).send_keys(Keys.CONTROL, "a", Keys.NULL, text)

    def read_all(self, selector):
        script = "return [...document.querySelectorAll(arguments[0])].map(one => one.innerText.trim())"
        return self.browser.execute_script(script, selector)

    def open_training_page(self):
        self.press("Training", "header a")
        self.find("#launch")

    def open_model(self, name):
        self.open_training_page()
        click(self.browser, name, "[data-model] a")
        self.find("#label")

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
        self.browser.get(self.address)
        self.press("Curate the data")
        self.find(".next progress[value]")
        self.find("#output:not([open])")
        sees(self.browser, ["has finished.", "Next: train the model"])
        self.find(".record-row img")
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
        earlier = len(self.runs("bring_up_to_date"))
        (self.reader.folder / "day-2").rename(self.reader.folder / "hearts/day-2")
        self.press("nextscale overview", "a")
        self.press("Change the time", "a")
        self.find("#daily-time").send_keys("0430A")
        sees(self.browser, ["30 4 * * *", "will run again"])
        self.press("Save")
        sees(self.browser, ["Saved."])
        self.press("Overview", "header a")
        for name in ("pack_new_drops", "nightly"):
            self.find(f"#switch-{name}").send_keys(Keys.SPACE)
            self.find(f"#switch-{name}[aria-checked=true]")
        states = {one.instigator_name: one.is_running for one in self.instance.all_instigator_state()}
        assert (states["pack_new_drops"], states["nightly"]) == (True, True)
        schedules = (one for one in self.instance.all_instigator_state() if one.instigator_name == "nightly")
        assert next(schedules).instigator_data.cron_schedule == "30 4 * * *"
        self.finish("bring_up_to_date", earlier)
        assert self.project.catalogue("t2i/captioned").num_rows == 40
        assert "packs/finetune" not in self.not_fresh()
        assert "training/finetune" in self.not_fresh()
        self.browser.get(self.address)
        next_run = f":30 {time.strftime('%Z')}. Last run: none."
        sees(self.browser, ["stale", "40 images → 40 kept", ", success.", next_run])
        resize(self.browser, 900)
        self.find(".record-row img")
        self.find(".samples img")
        self.save("stale")

    def models(self):
        return self.read_all("[data-model] th a")

    def sweep(self):
        self.browser.get(self.address)
        self.open_training_page()
        self.fill("[name=learning_rate]", "abc")
        self.press("Launch")
        self.find("label:has([name=learning_rate][aria-invalid]) + .error")
        sees(self.browser, ["learning_rate: cannot be 'abc'", "Launch a training"])
        self.fill("[name=steps]", "100")
        self.fill("[name=learning_rate]", "3e-4, 1e-3, 3e-3")
        self.fill("#launch [name=name]", "rate")
        sees(self.browser, ["A sweep of 3 trainings", "rate-3e-3", "training/finetune", "in about"])
        self.press("Launch")
        self.wait(lambda: self.read_all(".queue b") == ["rate-3e-4", "rate-1e-3", "rate-3e-3"], "the queue")
        self.press("↑", "[aria-label='Move up: rate-3e-3']")
        self.wait(lambda: self.read_all(".queue b")[1:] == ["rate-3e-3", "rate-1e-3"], "the new order")
        points = self.wait(lambda: self.browser.execute_script(CHART_POINTS), "the chart's first points")
        self.wait(lambda: self.browser.execute_script(CHART_POINTS) > points, "the chart to grow")
        sees(self.browser, ["of 100", "Held-out loss"])
        self.find("sample-slider img")
        resize(self.browser, 800)
        self.browser.execute_script("scrollTo(0, 0)")
        self.save("training")
        self.press("Cancel", "[aria-label='Cancel: rate-1e-3']")
        self.wait(lambda: not self.read_all(".queue li"), "the queue to be empty")
        self.wait(
            lambda: self.read_all("[data-model] td:nth-child(2) .badge") == ["finished"] * 3, "three models"
        )
        assert self.models()[:2] == ["rate-3e-3", "rate-3e-4"]
        assert self.read_all("[data-setting=learning_rate]") == ["0.003", "0.0003", "0.0015"]

    def adopt(self):
        self.browser.get(f"{self.address}/training")
        assert self.project.recipe("stages.finetune.learning_rate")[0]["value"] == 0.0015
        (best,) = self.read_all("[data-model]:has(.best) th a")
        self.press("Adopt…", "[data-model]:has(.best) button")
        sees(self.browser, ["stages.finetune.learning_rate", "stages.finetune.steps"])
        self.press("Adopt the settings")
        self.find("#trainings")
        self.wait(lambda: not self.read_all("[data-model]:has(.best) button"), "the model to be adopted")
        self.wait(lambda: not self.read_all(".queue li"), "the queue to be empty")
        assert self.read_all("[data-model]:has(.current) th a") == [best]
        assert self.project.recipe("stages.finetune.steps")[0]["origin"] == f"adopted from {best}"

    def compare(self):
        self.browser.get(f"{self.address}/training")
        self.find("#sort-held-out-loss").send_keys(Keys.ENTER)
        self.find("th[aria-sort=ascending] #sort-held-out-loss")
        assert self.browser.switch_to.active_element.get_attribute("id") == "sort-held-out-loss"
        self.best, self.other = (name for name in self.models() if name.startswith("rate"))
        assert self.read_all("[data-model]:has(.best) th a") == [self.best]
        sees(self.browser, ["This training exists already"])
        self.save("trainings")
        self.fill("[name=words]", "rate")
        sees(self.browser, ["2 of 3 trainings match"])
        for box in self.browser.find_elements("css selector", "[data-model] input"):
            box.send_keys(Keys.SPACE)
        self.press("Compare the ticked models")
        sees(self.browser, ["stages.finetune.learning_rate: 0.0", "held-out loss", "Samples"])
        self.press("Compute what is missing")
        sees(self.browser, ["By family", "Results for the same held-out inputs"])
        resize(self.browser, 1000)
        self.save("compare")
        self.use_chart()
        self.press("Generate with both", "a")
        self.fill("[name=prompt]", "a red heart")
        self.press("Generate")
        sees(self.browser, ["Finished."])
        first, second = (text.split(", ")[:2] for text in self.read_all(".side-by-side .about"))
        assert (first[0], second[0], first[1]) == (self.best, self.other, second[1])
        resize(self.browser, 820)
        self.save("side-by-side")

    def use_chart(self):
        resize(self.browser, 1300)
        plot = self.find("training-charts .u-over")
        self.browser.execute_script("arguments[0].scrollIntoView({block: 'center'})", plot)
        ActionChains(self.browser).move_to_element(plot).perform()
        values = "training-charts figure:first-child .u-series:not(.raw) .u-value"
        self.wait(lambda: all(self.read_all(values)), "the values under the pointer")
        ActionChains(self.browser).drag_and_drop_by_offset(plot, 60, 0).perform()
        self.wait(lambda: self.browser.execute_script(CHART_END) < 90, "the chart to zoom")
        self.find("[name=log]").click()
        self.find("[name=x]").send_keys("tokens")
        self.wait(lambda: self.browser.execute_script(CHART_END) > 1000, "tokens on the x axis")
        self.find("[name=x]").send_keys(Keys.DOWN)
        self.wait(lambda: 0 < self.browser.execute_script(CHART_END) < 90, "minutes on the x axis")
        self.find("[name=window]").send_keys(Keys.HOME, Keys.RIGHT)
        sees(self.browser, ["mean of the last 2 steps"])

    def label(self):
        self.open_model(self.best)
        self.fill("#name", self.other)
        self.press("Save")
        sees(self.browser, [f"'{self.other}' is already the name of"])
        self.fill("#name", "favourite")
        self.fill("#note", "The <b>best</b> of the sweep")
        self.press("Save")
        self.wait(lambda: self.read_all("h1 bdi") == ["favourite"], "the new name")
        self.press("Pin")
        self.find("h1 .pinned")
        wanted = {"name": "favourite", "note": "The <b>best</b> of the sweep", "pinned": True}
        assert self.project.label("favourite") == wanted
        self.find("sample-slider img")
        self.find("sample-slider input").send_keys(Keys.HOME)
        self.find("sample-slider img[src*='step=25&']")

    def export(self):
        self.open_model("favourite")
        self.press("Continue training")
        sees(self.browser, ["of 200"])
        self.open_model("favourite")
        name = self.find("#checkpoints tr:has(.best) button").get_attribute("value")
        self.press("Export", "#checkpoints tr:has(.best) button")
        sees(self.browser, ["Exporting…"])
        self.open_training_page()
        self.press("Stop with a checkpoint")
        sees(self.browser, ["was stopped."])
        click(self.browser, "Log", "summary")
        step = int(re.search(r"stopped at step (\d+)", text_of(self.browser))[1])
        self.press("Resume")
        self.open_model("favourite")
        sees(self.browser, ["Exported to"])
        resize(self.browser, 1560)
        self.save("model")
        (export,) = (self.reader.folder / ".nextscale/exports").iterdir()
        weights = nextscale.load("favourite@best", home=self.project.home).transformer.lm_head.weight
        assert nextscale.load(export).transformer.lm_head.weight.equal(weights.half().float())
        assert export.name == re.sub("[/@]", "-", name)
        self.open_training_page()
        sees(self.browser, ["has finished."])
        logged = (one.user_message for one in self.instance.all_logs(self.runs("train_finetune")[0].run_id))
        assert next(line for line in logged if line.endswith("of 200 steps")) == f"{step + 1} of 200 steps"
        assert "training/finetune" not in self.not_fresh()

    def trace(self):
        self.open_model("favourite")
        self.press("Browse its training records", "a")
        self.find("[name=source]").send_keys("day-2/02")
        self.wait(lambda: len(self.read_all(".tile")) == 1, "one record")
        self.find(".tile > a").click()
        self.press("Which models read this?", "a")
        sees(self.browser, ["packs/finetune", "favourite", self.other])
        assert len(self.browser.find_elements("css selector", "lineage-graph path")) == 5
        resize(self.browser, 660)
        self.browser.execute_script("document.querySelector('#lineage').scrollIntoView()")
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
        self.wait(lambda: len(self.models()) == 5, "the fifth model to be listed")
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
        visit.sweep()
        visit.adopt()
        visit.compare()
        visit.label()
        visit.export()
        visit.trace()
        visit.use_launchpad()
    assert reader.has_finished()
    assert visit.clicked == set(re.findall(r"\*\*(.+?)\*\*", reader.text))
