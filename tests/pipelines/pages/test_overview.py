"""The overview's images and its search, and the agreement of the web UI with the terminal."""

import pyarrow as pa
from tests.pipelines.pages.test_pages import FILTERED, addresses
from tests.pipelines.pages.test_pages import built as built
from tests.pipelines.pages.test_pages import visitor as visitor

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import table_bytes
from nextscale.jobs.train.so_far import METRICS
from nextscale.pipelines.api.result_lines import describe_training
from nextscale.pipelines.workspace.models.ranking import read_losses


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


def test_the_terminal_prints_the_loss_that_the_tables_show(tmp_path):
    folder = str(tmp_path / "checkpoints/pretrain/0123456789abcdef")
    metrics = pa.table({"step": range(1, 21), "loss": range(20, 0, -1)})
    storage.publish_bytes(storage.join(folder, METRICS), table_bytes(metrics))
    stored = {"steps": 20, "first": {"loss": 10.5}, "last": {"loss": 10.5}}
    assert read_losses(folder).training == 1.5
    assert describe_training(folder, stored) == "20 steps, loss 19.50 to 1.50"


def test_a_threshold_that_another_tab_has_saved_is_kept(visitor):
    answer = visitor.post(FILTERED, data={"min_side": "70", "was_min_side": "3"})
    assert "min_side: was changed to" in answer.text
