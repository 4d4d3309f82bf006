"""The overview's images and its search, and the agreement of the web UI with the terminal."""

import re

from tests.pipelines.pages.test_pages import FILTERED, addresses
from tests.pipelines.pages.test_pages import built as built
from tests.pipelines.pages.test_pages import visitor as visitor

from nextscale.pipelines.api.result_lines import describe_training
from nextscale.pipelines.workspace.ranking import read_losses


def test_every_family_shows_records(visitor):
    rows = addresses(visitor.read("/"), "/overview/records/", "hx-get")
    families = {one.family for one in visitor.site.home.look().document_stages()}
    assert {one.split("/")[3] for one in rows} == families
    for row in map(visitor.read, rows):
        assert addresses(row, "/data/")
        for image in addresses(row, attribute="src")[:1]:
            assert visitor.get(image).headers["content-type"] == "image/jpeg"


def test_a_file_name_leads_to_its_lineage(visitor):
    assert addresses(visitor.read("/overview/find", source=" P04.png"), "/way/", "hx-get")
    assert visitor.get("/overview/find?source=p0").url.path.startswith("/data/")


def test_the_terminal_prints_the_loss_that_the_tables_show(visitor):
    made = visitor.site.home.look().stage("training/first").output(None)
    loss, line = read_losses(made.folder).training, describe_training(made.folder, made.manifest.metadata)
    assert f"<td>{loss:.3f}</td>" in visitor.read("/training")
    assert re.search(r", loss (?:\S+ to )?([\d.]+)", line)[1] == f"{loss:.2f}"
    assert made.manifest.metadata["last"]["loss"] != loss


def test_a_threshold_that_another_tab_has_saved_is_kept(visitor):
    answer = visitor.post(FILTERED, data={"min_side": "70", "was_min_side": "3"})
    assert "min_side: was changed to" in answer.text
