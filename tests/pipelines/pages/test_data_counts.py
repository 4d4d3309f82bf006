"""The Data pages describe a folder with a duplicate, a small image and an unreadable file as it is."""

import re
import shutil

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


def test_the_headline_of_the_thresholds_is_the_size_of_the_dataset(visitor):
    assert "The dataset keeps 6 of 9" in visitor.read(f"{FILTERED}/outcome")
    assert "0 would be newly rejected, 1 newly kept" in visitor.read(f"{FILTERED}/outcome", min_side=30)
    for limit, size in ((30, 7), (70, 5)):
        page = wait_until(
            lambda limit=limit: (
                "counting" not in (page := visitor.read(f"{FILTERED}/recount", min_side=limit)) and page
            ),
            "the recount",
            interval=0.3,
        )
        assert f"The dataset would keep about {size} of 9" in page


def test_the_recount_corrects_the_headline(built, browser, serve_pages):
    browser.get(f"{serve_pages(built)}{FILTERED}?min_side=70")
    # Of the two images that are newly rejected, one was a duplicate already.
    sees(browser, ["The dataset would keep about 5 of 9: 2 would be newly rejected"])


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
