"""The overview's images and its search, and the agreement of the web UI with the terminal."""

import re
import shutil
from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa
import pytest
from markupsafe import escape
from tests.pipelines.pages.test_pages import FILTERED, addresses, visit
from tests.pipelines.pages.test_pages import built as built
from tests.pipelines.pages.test_pages import visitor as visitor
from tests.releases.old_homes import RELEASES, OldProject
from tests.unfitted import begin

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_table, table_bytes
from nextscale.jobs.common.training.reporting.run_files import METRICS
from nextscale.jobs.ingest.sources.places import place_of
from nextscale.pipelines.api.result_lines import describe_training
from nextscale.pipelines.pages.overview.schedules import Trigger
from nextscale.pipelines.pages.site import link
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.current import make_current
from nextscale.pipelines.workspace.models.ranking import read_losses
from nextscale.pipelines.workspace.models.resolve import find_stored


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


def test_a_full_path_leads_to_the_same_record_as_its_name(visitor):
    by_name = visitor.get("/overview/find?source=p04.png").url
    path = place_of(visitor.site.home.look().project.recipe.sources.t2i, by_name.params["source"])
    assert Path(path).is_absolute()
    assert visitor.get(link("/overview/find", source=path)).url == by_name


@pytest.mark.parametrize("text", ["<b>nothing.png", "/elsewhere/p04.png", " ", "/a\0/b"])
def test_a_search_without_a_match_says_so(visitor, text):
    page = visitor.read("/overview/find", source=text)
    assert f"No record of the current data matches <code><bdi>{escape(text.strip())}</bdi>" in page


def test_the_address_of_the_data_keeps_its_filters(visitor):
    plain = visitor.get("/data").url
    filtered = visitor.get("/data?status=rejected&family=t2i").url
    assert (filtered.path, dict(filtered.params)) == (plain.path, {"status": "rejected"})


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


def test_a_held_out_record_has_no_failure_mark(visitor):
    packs = visitor.site.home.look().stage("packs/first").output(None)
    uris = [storage.join(packs.folder, path) for path in packs.rows if "catalogue" in path]
    rows = [row for uri in uris for row in read_table(uri, ["sample_id", "reason"]).to_pylist()]
    sample = next(row["sample_id"] for row in rows if row["reason"] == "held_out")
    way = visitor.read(f"/way/{sample:016x}")
    (box,) = (one for one in way.split("<div ") if f'data-key="{escape(packs.folder)}"' in one)
    assert re.findall(r'class="(.*?)"', box) == ["box held-out", "held-out"]
    assert "held out for validation" in box


@pytest.mark.parametrize("setting", ["evaluation.samples_per_prompt=3", "stages.pretrain.learning_rate=0.1"])
def test_stale_samples_are_shown_and_called_stale(setting, tmp_path, tmp_path_factory, monkeypatch, capfd):
    home = OldProject(RELEASES[-1], tmp_path, tmp_path_factory, monkeypatch, capfd).home
    for folder in home.glob("checkpoints/*/*/samples"):  # Only the evaluation's samples remain.
        shutil.rmtree(folder)
    with visit(home) as visitor:
        make_current(find_stored(None, str(home), None))
        assert "stale" not in visitor.read("/overview/samples")
        begin(str(home), None, [setting])
        page = visitor.read("/overview/samples")
        assert "These samples are stale" in page
        assert visitor.get(addresses(page, attribute="src")[0]).headers["content-type"] == "image/png"
        assert "The samples of pretrain are stale" in visitor.read("/training")
        (manifest,) = home.glob("evals/pretrain/fixed_prompts/*/manifest.parquet")
        shutil.rmtree(manifest.with_name("data"))  # An interrupted evaluation has no samples to show.
        manifest.unlink()
        visitor.site.home.distrust()
        assert not addresses(visitor.read("/overview/samples"), attribute="src")


@pytest.mark.integration
def test_the_pages_agree_that_the_results_of_a_replaced_recipe_are_stale(
    tmp_path, tmp_path_factory, monkeypatch, capfd
):
    home = OldProject(RELEASES[-1], tmp_path, tmp_path_factory, monkeypatch, capfd).home
    with visit(home) as visitor:
        stages = resume(str(home)).recipe.stages
        begin(str(home), None, [f"stages.{one}.packing.held_out=0.01" for one in stages])
        assert "The packs are stale" in visitor.read("/cards")
        other = stages["pretrain"].model_dump_json(exclude_defaults=True)
        removed = [f"stages.{one}=null" for one in stages]
        begin(str(home), None, ["evaluation.stages=[]", f"stages.other={other}", *removed])
        tile = visitor.read("/").partition('data-step="training"')[2].partition("</li>")[0]
    assert ("badge stale" in tile, "current-model" in tile) == (True, True)


@pytest.mark.integration
def test_the_time_of_the_next_run_has_its_zone(tmp_path, monkeypatch):
    moment = datetime(2030, 1, 1, tzinfo=UTC)
    triggers = [Trigger("nightly", "Every day", moment, None, "")]
    monkeypatch.setattr("nextscale.pipelines.pages.overview.overview_page.read_triggers", lambda *_: triggers)
    with visit(begin(str(tmp_path), "demo", ["name=mine"]).home) as visitor:
        assert re.search(f"Next run: <time.*? {moment.astimezone().tzname()}</time>", visitor.read("/"))
