"""The Data pages describe a folder with a duplicate, a small image and an unreadable file as it is."""

import json
import re
import shutil
from pathlib import Path

import pytest
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import sees
from tests.pipelines.pages.served import serve_pages as serve_pages
from tests.pipelines.pages.test_gallery import make_texture
from tests.pipelines.pages.test_pages import FILTERED, visit
from tests.waiting import wait_until

import nextscale
from nextscale.jobs.curate.corrections.log import Target
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

pytestmark = pytest.mark.usefixtures("ray_session")


@pytest.fixture(scope="module")
def built(ray_session, tmp_path_factory):
    """A home that keeps 6 of 9 files. `64.png` has a copy, and a correction keeps the small `40.png`."""
    root = tmp_path_factory.mktemp("counts")
    (images := root / "images").mkdir()
    for side in (32, 40, 64, 96, 97, 98, 99):
        make_texture(side, (side, side)).save(images / f"{side}.png")
    shutil.copy(images / "64.png", images / "copy.png")
    (images / "broken.png").write_bytes(b"no image")
    for path in list(images.iterdir()):
        path.with_suffix(".txt").write_text("a colourful texture")
    filters = "curation.t2i.filters={min_side: 48, min_sharpness: 0}"
    project = nextscale.Project("finetune", root / "home", [f"sources.t2i.uri={images}", filters])
    project.run("t2i/captioned")
    (row,) = (one for one in project.catalogue("t2i/scored").to_pylist() if one["source"] == "40.png")
    kept = {f"{row['sample_id']:016x}": Target(name="40.png")}
    MatchedCorrections.of(resume(project.home)).add("t2i", [("keep", kept)])
    nextscale.Project(home=project.home).apply_corrections()
    nextscale.Project(home=project.home).run("t2i/corrected")
    return root / "home"


@pytest.fixture
def visitor(built, tmp_path):
    with visit(shutil.copytree(built, tmp_path / "home", symlinks=True)) as visitor:
        yield visitor


def read_headline(visitor, **limits):
    summary = visitor.read(f"{FILTERED}/outcome", **limits).partition("</p>")[0]
    return " ".join(re.sub("<.*?>", "", summary).split())


def curate(visitor, *settings, select="t2i/corrected"):
    """Run the home with settings, and return the number of records in its dataset."""
    project = nextscale.Project(None, visitor.site.home.uri, settings)
    project.run(select)
    return len(list(project.webdataset("t2i/corrected"))) if select == "t2i/corrected" else None


def test_the_headline_of_the_thresholds_is_what_a_run_gives_also_with_stale_stages(visitor):
    assert read_headline(visitor).startswith(f"The dataset keeps {curate(visitor)} of 9")
    # Of the two images below 70 pixels that passed, one was a duplicate already.
    preview = read_headline(visitor, min_side=70)
    assert preview.startswith("4 of 8 pass these thresholds: 1 would be newly rejected, 0 would newly pass")
    assert "t2i/captioned" in preview
    curate(visitor, "curation.t2i.filters.min_side=70", select="t2i/filtered")
    assert visitor.site.home.look().stage("t2i/filtered").counts.kept == 4
    assert read_headline(visitor).startswith("4 of 8 pass these thresholds: 0 would"), (
        "later stages are stale"
    )
    assert read_headline(visitor, min_side=48).startswith("6 of 8 pass these thresholds: 0 would")
    size = curate(visitor)
    assert (size, read_headline(visitor).partition(":")[0]) == (5, "The dataset keeps 5 of 9")


def test_the_headline_follows_the_address_in_a_browser(built, browser, serve_pages):
    browser.get(f"{serve_pages(built)}{FILTERED}?min_side=70")
    sees(browser, ["4 of 8 pass these thresholds: 1 would be newly rejected", "recounted"])


def edit_text(visitor, name, text, page=None):
    """Save a record's text with the form of its viewer, which may have been loaded earlier."""
    page = page or visitor.read("/viewer/t2i/corrected", source=name)
    form = dict(re.findall(r'type="hidden" name="(sample|shown)" value="(.*?)"', page))
    return visitor.post("/corrections/add/t2i/corrected", data=form | {"change": "edit", "text": text})


def test_an_uncaptioned_photo_leaves_no_dataset_and_joins_it_with_a_caption(visitor, tmp_path):
    images = shutil.copytree(resume(visitor.site.home.uri).recipe.sources.t2i.uri, tmp_path / "images")
    (images / "96.txt").unlink()
    assert curate(visitor, f"sources.t2i.uri={images}") == 5
    assert "2 would be newly rejected" in read_headline(visitor, min_side=98), "only 64.png and 97.png"
    edit_text(visitor, "96.png", "a new caption").raise_for_status()
    export = visitor.read("/dataset/t2i")
    assert ("Apply the corrections" in export, "Export the dataset" in export) == (True, False)
    nextscale.Project(home=visitor.site.home.uri).apply_corrections()
    assert curate(visitor) == 6


def test_a_second_tab_cannot_replace_a_caption_in_silence(visitor):
    page = visitor.read("/viewer/t2i/corrected", source="97.png")
    edit_text(visitor, "97.png", "from the first tab", page).raise_for_status()
    assert "from the first tab" in edit_text(visitor, "97.png", "from the second tab", page).text
    assert "second tab" not in visitor.read("/viewer/t2i/corrected", source="97.png")
    edit_text(visitor, "97.png", "after reloading").raise_for_status()


def test_corrections_without_records_can_be_cleared(visitor):
    assert "clear-unmatched" not in visitor.read("/corrections")
    gone = {"00000000000000ab": Target(name="gone.png")}
    MatchedCorrections.of(resume(visitor.site.home.uri)).add("t2i", [("reject", gone)])
    assert "clear-unmatched" in visitor.read("/corrections")
    assert "records are gone" not in visitor.post("/corrections/clear").raise_for_status().text


def test_a_folder_that_has_gone_is_removed_alone(visitor, tmp_path):
    before = resume(home := visitor.site.home.uri).recipe
    parts = {
        "own": {"kind": "folder", "uri": before.sources.t2i.uri},
        "gone": {"kind": "folder", "uri": f"{tmp_path}/gone"},
    }
    draft_with_fit(home, None, [f"sources.t2i={json.dumps({'kind': 'mix', 'parts': parts})}"]).keep_recipe()
    assert "Take back sources" not in visitor.read("/recipe")
    assert visitor.read("/start").count(">Remove<") == 2
    form = {"family": "t2i", "part": "gone", "folder": f"{tmp_path}/gone"}
    assert ">Remove<" not in visitor.post("/start/remove", data=form).raise_for_status().text
    assert resume(home).recipe.sources.t2i.uri == before.sources.t2i.uri
    assert not visitor.post("/start/remove", data=form).is_success


def test_a_file_is_found_by_a_relative_path_and_a_wrong_family_is_named(visitor):
    for path, is_found in (("images/97.png", True), ("./images/97.png", True), ("other/97.png", False)):
        assert ("/record/" in visitor.get("/overview/find", params={"source": path}).url.path) == is_found
    assert "no such family" in visitor.get("/data", params={"family": "nope"}).text


def test_only_a_threshold_that_may_be_empty_offers_no_limit(visitor):
    fields = re.findall(r'type="number" id="(\w+)".*? placeholder="(.*?)"', visitor.read(FILTERED))
    assert "min_sharpness" in dict(fields)
    for name, placeholder in fields:
        assert visitor.get(f"{FILTERED}/outcome", params={name: ""}).is_success == (placeholder == "no limit")


def test_the_tile_of_an_unreadable_file_has_its_name(visitor):
    page = visitor.read("/data/t2i/scored", source="broken")
    assert "broken.png" in re.sub("<.*?>", "", page.partition('<li class="tile')[2].partition("</li>")[0])


def test_the_last_export_says_what_it_holds_and_when_it_is_out_of_date(visitor):
    visitor.post("/dataset/t2i?source=9", data={"form": "imagefolder", "scope": "view"}).raise_for_status()
    page = wait_until(lambda: "Download it" in (page := visitor.read("/dataset/t2i")) and page, "the export")
    assert ("4 of the 6 records" in page, "out of date" in page) == (True, False)
    nextscale.Project(None, visitor.site.home.uri, ["curation.t2i.filters.min_side=70"]).run("t2i/corrected")
    page = visitor.read("/dataset/t2i")
    assert ("4 of the 6 records" in page, "out of date" in page, "All 5" in page) == (True, True, True)


@pytest.mark.parametrize("size", [0, 18])
def test_a_truncated_list_of_drops_is_named_with_a_remedy_that_works(visitor, size):
    (path,) = Path(visitor.site.home.uri).glob("raw/t2i/current/*.json")
    path.write_bytes(path.read_bytes()[:size])
    with pytest.raises(nextscale.UserError, match=f"{path.name}: the list of drops is damaged. Remove"):
        curate(visitor)
    path.unlink()
    assert curate(visitor) == 6
