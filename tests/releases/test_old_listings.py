"""A folder that release 0.3.0 misread keeps its listing and its outputs until the user rebuilds them."""

import json
import os
from functools import partial

import pytest
from ingest.sources.listed_files import put
from small_project import small_recipe
from tests.pipelines.inbox import add_images, encode_image

import nextscale
from nextscale.assets.curate import edit
from nextscale.assets.home.history.repeats import refuse_repeat
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.jobs.compat.earlier_listings import EarlierSetting, LimitedSetting
from nextscale.jobs.ingest.sources import discover as discovery
from nextscale.jobs.ingest.sources.discover import discover, raw_outputs
from nextscale.jobs.ingest.sources.listings.changes import changes_of
from nextscale.jobs.ingest.sources.pages.image_paths import ImageFinder
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.recipes.drafting import begin

TURNS = [{"from": "human", "value": "<image>\nWhat is it?"}, {"from": "gpt", "value": "A kite."}]
PAIR = {"control/a.png": "A", "target/a.png": "B"}
SPANS = "file_name,start,end,text\na.mp4,0,2,a kite\na.mp4,2,4,a boat\n"
KINDS = {"t2i": "folder", "video": "folder", "edit": "pairs", "understanding": "llava_onevision"}

MISREAD = {
    "image lists": ("t2i", {"a.png": "A", "images.txt": "a.png\n", "prompts.txt": "a kite\n"}),
    "video lists": ("video", {"a.mp4": "A", "videos.txt": "a.mp4\n", "prompts.txt": "a kite\n"}),
    "spans": ("video", {"a.mp4": "A", "metadata.csv": SPANS}),
    "yt-dlp": ("video", {"a.mp4": "A", "a.info.json": '{"title": "A kite"}'}),
    "several inputs": ("edit", PAIR | {"control/b_0.png": "C", "control/b_1.png": "D", "target/b.png": "E"}),
    "sidecars": ("edit", PAIR | {"target/a.json": '{"instruction": "paint it"}'}),
    "table": ("edit", PAIR | {"metadata.csv": "file_name,instruction\ntarget/a.png,paint it\n"}),
    "images": (
        "understanding",
        {"a.png": "A", "a.json": json.dumps([{"images": ["a.png"], "conversations": TURNS}])},
    ),
}
ORDINARY = {
    "captions": ("t2i", {"image.png": "A", "image.txt": "a kite", "image.json": "{}", "prompt.txt": "notes"}),
    "Flickr8k": (
        "t2i",
        {"a.png": "A", "images.txt": "a.png\n", "captions.txt": "image,caption\na.png,a kite\n"},
    ),
    "videos": ("video", {"a.mp4": "A", "a.txt": "a kite", "a.json": "{}", "a.srt": "1"}),
    "pairs": ("edit", PAIR | {"target/a.txt": "paint it"}),
    "image": (
        "understanding",
        {"a.png": "A", "a.json": json.dumps([{"image": "a.png", "conversations": TURNS}])},
    ),
}
LAYOUTS = MISREAD | ORDINARY

FINGERPRINTS = {
    "image lists": "6172753f",
    "video lists": "d694517f",
    "spans": "6c750f01",
    "yt-dlp": "d694517f",
    "several inputs": "b1818dea",
    "sidecars": "8133bf4b",
    "table": "8133bf4b",
    "images": "82447113",
    "captions": "8bf0e711",
    "Flickr8k": "c869f17f",
    "videos": "2061beb8",
    "pairs": "49fddc4c",
    "image": "d81537eb",
}
"""The start of the fingerprint that the uncorrected readers gave each layout's listing."""


def write_layout(folder, name):
    family, files = LAYOUTS[name]
    put(folder, files)
    for path in files:
        os.utime(folder / path, (1_700_000_000, 1_700_000_000))
    source = {"kind": KINDS[family], "uri": str(folder)}
    return family, small_recipe(f"sources.{family}={json.dumps(source)}")


def as_earlier_release(patch):
    patch.setattr(discovery, "_list", partial(discovery._list, setting_type=EarlierSetting))
    patch.setattr(discovery, "_has_corrected_reader", lambda _source: False)


@pytest.fixture
def old_home(tmp_path, monkeypatch):
    def make(name):
        (family, recipe), home = write_layout(tmp_path / "in", name), str(tmp_path / "home")
        with monkeypatch.context() as patch:
            as_earlier_release(patch)
            discover(recipe, home, [family])

        def listed(**options):
            discover(recipe, home, [family], **options)
            (folder,) = raw_outputs(recipe, home, family).values()
            return folder.rpartition("/")[2][:8]

        return listed, partial(changes_of, recipe, home, family)

    return make


@pytest.mark.parametrize("name", LAYOUTS)
def test_an_unchanged_folder_keeps_its_listing_while_its_outputs_are_in_use(old_home, name):
    listed, changes = old_home(name)
    assert not changes().listings
    assert listed() == FINGERPRINTS[name]
    corrected = listed(is_in_use=lambda _family: False)
    assert (corrected != FINGERPRINTS[name]) == (name in MISREAD)
    assert listed() == corrected


def test_a_folder_whose_lists_were_missed_keeps_its_listing_with_a_warning(tmp_path, monkeypatch):
    lists = {"test.txt": "b.png"} | {f"kind{n}_train.txt": "a.png" for n in range(50)}
    put(tmp_path / "in", {"a.png": "0", "b.png": "1"} | lists)
    recipe, home = small_recipe(f"sources.t2i={{kind: folder, uri: {tmp_path}/in}}"), str(tmp_path / "home")

    def listed(**options):
        discover(recipe, home, ["t2i"], **options)
        return raw_outputs(recipe, home, "t2i"), discovery.inventory_of(recipe, home, "t2i")[1][0].warning

    with monkeypatch.context() as patch:
        patch.setattr(discovery, "_list", partial(discovery._list, setting_type=LimitedSetting))
        patch.setattr(discovery, "CURRENT_READERS", b"")
        stored, _ = listed()
    kept, warning = listed()
    assert kept == stored
    assert "--rebuild t2i/scored+" in warning
    corrected, _ = listed(is_in_use=lambda _family: False)
    assert corrected != stored
    assert listed() == (corrected, None)


def test_a_vault_keeps_the_listing_that_lacks_the_images_of_short_links(tmp_path, monkeypatch):
    put(tmp_path / "in", {"page.md": "Look.\n\n![[kites/a.png]]\n", "files/kites/a.png": "A"})
    recipe, home = small_recipe(f"sources.web={{kind: pages, uri: {tmp_path}/in}}"), str(tmp_path / "home")

    def listed(**options):
        discover(recipe, home, ["web"], **options)
        return raw_outputs(recipe, home, "web")

    with monkeypatch.context() as patch:
        patch.setattr(ImageFinder, "_find_by_end", lambda _self, _end: None)
        patch.setattr(discovery, "CURRENT_PAGE_READERS", discovery.CURRENT_READERS)
        stored = listed()
    assert listed() == listed() == stored
    assert listed(is_in_use=lambda _family: False) == listed() != stored


def test_a_changed_folder_gets_the_corrected_listing(tmp_path, old_home):
    listed, changes = old_home("sidecars")
    put(tmp_path / "in", {"target/a.png": "longer"})
    assert (changes().changed, changes().added) == ({"target/a.png"}, {"target/a.json"})
    assert listed() == listed(is_in_use=lambda _family: False) != FINGERPRINTS["sidecars"]


def test_a_folder_that_the_current_readers_have_listed_notices_a_new_sidecar(tmp_path, old_home):
    listed, changes = old_home("videos")
    (tmp_path / "in/a.json").unlink()
    before = listed()
    put(tmp_path / "in", {"a.info.json": '{"title": "A kite"}'})
    assert changes().added == {"a.info.json"}
    assert listed() != before


def test_misread_outputs_are_outdated_until_they_are_rebuilt(ray_session, tmp_path, monkeypatch):
    add_images(tmp_path / "inbox", 0)
    images = {"control/a.png": encode_image(1), "target/a.png": encode_image(2)}
    images |= {"control/b.png": encode_image(3), "target/b.png": encode_image(4)}
    put(tmp_path / "in", images | {"target/a.json": '{"instruction": "paint it"}', "target/b.txt": "redo it"})
    source = json.dumps({"kind": "pairs", "uri": str(tmp_path / "in")})
    settings = [f"sources.t2i.uri={tmp_path / 'inbox'}", f"sources.edit={source}", "curation.edit={}"]
    project = begin(str(tmp_path / "home"), "finetune", [*settings, "replay=null", "metrics=null"]).project()

    def build(select="edit/size_matched", **options):
        outputs = nextscale.Project(home=project.home).build(select, **options).outputs
        return {one.asset: one.counts.kept for one in outputs if not one.reused}

    with monkeypatch.context() as patch:
        as_earlier_release(patch)
        patch.setattr(edit, "add_correction", lambda fields, *_: fields)
        assert build() == {"edit/scored": 2, "edit/size_matched": 1}
    assert build() == {}
    workspace = Workspace(project.home, project.recipe)
    (scored,) = (one for one in workspace.statuses() if one.asset == "edit/scored")
    assert scored.state == "outdated"
    assert "instructions in sidecars" in scored.why

    assert build("edit/scored", rebuild="edit/scored") == {"edit/scored": 2}
    (place,) = (one for one in workspace.places() if one.asset.key == "edit/size_matched")
    with monkeypatch.context() as patch:
        patch.setattr(JobAsset, "is_costly", lambda *_: True)
        with pytest.raises(UserError, match="newer code rebuilt edit/scored"):
            refuse_repeat(project, place)
    assert build() == {"edit/size_matched": 2}
