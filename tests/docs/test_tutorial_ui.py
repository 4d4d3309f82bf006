"""docs/tutorials/web-ui.md in a real browser. Everything that is clicked must be in bold on that page."""

import re

import dagster as dg
import pytest
from tests.docs.screenshots import resize, screenshot
from tests.docs.tutorial import Reader, images_folder
from tests.pipelines.browser import click, needs_browser, open_browser, sees, text_of, until

import nextscale

pytestmark = [needs_browser, pytest.mark.chaos]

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

    def wait(self, look):
        return until(look, lambda: text_of(self.browser)[:3000])

    def go_to_dagster(self):
        self.browser.get(self.address)
        self.press("Dagster", "a")

    def runs(self, job):
        return self.instance.get_runs(dg.RunsFilter(job_name=job))

    def finish(self, job, earlier=0):
        """Wait until the job has one run more, and that has succeeded."""
        self.wait(lambda: len(self.runs(job)) > earlier)
        run = self.runs(job)[0]
        self.wait(lambda: self.instance.get_run_by_id(run.run_id).is_finished)
        assert self.instance.get_run_by_id(run.run_id).is_success

    def not_fresh(self):
        return {status.asset for status in self.project.status() if status.state != "fresh"}

    def materialize(self):
        self.wait(lambda: self.instance.get_dynamic_partitions("t2i_drops"))
        self.go_to_dagster()
        self.press("Materialize all")
        sees(self.browser, ["Failed and missing"])
        assert not self.browser.find_element("xpath", "//button[.='Launch backfill']").is_enabled()
        self.press("All")
        sees(self.browser, ["t2i-0000"])
        self.save("materialize")
        self.press("Launch backfill")
        self.wait(self.instance.get_backfills)
        self.press("Runs", "a")
        ended = self.wait(
            lambda: [one for one in self.instance.get_backfills() if one.status.name != "REQUESTED"]
        )
        assert ended[0].status.name == "COMPLETED_SUCCESS"
        assert not self.not_fresh()

    def schedule(self):
        self.reader.follow(3)
        self.go_to_dagster()
        self.press("Automation", "a")
        sees(self.browser, ["nightly", "pack_new_drops"])
        self.wait(lambda: self.browser.execute_script(SWITCH_ON) == [True] * 3)
        self.wait(lambda: self.runs("bring_up_to_date"))
        self.save("automation")
        self.finish("bring_up_to_date")
        assert self.project.catalogue("t2i/captioned").num_rows == 40
        assert "packs/finetune" not in self.not_fresh()
        assert "training/finetune" in self.not_fresh()
        self.browser.get(self.address)
        sees(self.browser, ["stale"])
        self.save("stale")

    def train(self):
        self.go_to_dagster()
        self.press("Jobs", "a")
        self.press("train_finetune", "a")
        earlier = len(self.runs("train_finetune"))  # packing is listed under this job too
        self.press("Materialize all")
        self.finish("train_finetune", earlier)
        assert "training/finetune" not in self.not_fresh()
        self.browser.get(self.address)
        self.press("Training", "nav a")
        self.press("finetune", "nav a")
        sees(self.browser, ["fresh", "Statistics"])
        self.save("training")

    def trace(self):
        self.browser.get(self.address)
        self.press("Data", "nav a[href='/data']")
        self.wait(lambda: self.browser.find_elements("name", "source"))[0].send_keys("day-2/02")
        sees(self.browser, ["\n1 record\n"])
        self.browser.find_element("css selector", ".wall a").click()
        sees(self.browser, ["packs/finetune: pack", "Checkpoints: finetune"])
        resize(self.browser, 740)
        self.save("record")
        self.go_to_dagster()
        self.press("Lineage", "a")
        sees(self.browser, ["Global asset lineage", "training"])
        self.reader.follow(5)


def test_web_ui(tmp_path):
    reader = Reader("web-ui.md", tmp_path)
    with (
        reader.serve(1) as address,
        open_browser(tmp_path) as browser,
        dg.DagsterInstance.from_config(str(reader.folder / ".nextscale/dagster")) as instance,
    ):
        resize(browser, 640)
        visit = Visit(reader, browser, address, instance, tmp_path)
        visit.materialize()
        visit.schedule()
        visit.train()
        visit.trace()
    assert reader.has_finished()
    assert visit.clicked == set(re.findall(r"\*\*(.+?)\*\*", reader.text))
